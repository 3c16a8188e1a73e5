// SPDX-License-Identifier: Apache-2.0
#include "server/upgrade/upgrade_coordinator.hpp"

#include <fmt/format.h>

#include <algorithm>
#include <utility>

#include "base/log.hpp"
#include "runtime/executor/handlers/participants.hpp"

namespace lockstep {
namespace {

/// The leader resends its instructions at this interval, because the peer transport may drop a message.
constexpr std::int64_t order_interval_ns = 100'000'000;
constexpr std::int64_t reconnect_limit_ns = 1'000'000'000;
constexpr std::size_t journaled_reason_bytes = 1024;

/// Explains how the reports of two members differ, as text that follows "nodes 1 and 2 ". Empty if they agree.
std::string report_difference(const UpgradeRecord& one, const UpgradeRecord& other) {
  if (one.to.application != other.to.application || one.new_build != other.new_build)
    return "have different executables of the new release; install the same file on all members";
  if (one.to != other.to) return "have different [genesis] settings; use the same settings on all members";
  if (one.old_root != other.old_root) return "had different states before the migration; run `lockstep cluster status`";
  if (one.new_root == other.new_root) return {};
  return fmt::format("computed different states (roots {} and {}); a migrate hook must depend only on the old state",
                     one.new_root.short_hex(), other.new_root.short_hex());
}

UpgradeStep report_for(UpgradeStep order) {
  if (order == UpgradeStep::rehearse) return UpgradeStep::rehearsed;
  return order == UpgradeStep::catch_up ? UpgradeStep::caught_up : UpgradeStep::migrated;
}

}  // namespace

UpgradeCoordinator::UpgradeCoordinator(UpgradeGroup& group, Sequencer& sequencer, UpgradeRequest request,
                                       std::int64_t now_ns)
    : group_(group),
      sequencer_(sequencer),
      request_(std::move(request)),
      progress_{.attempt = request_.attempt, .phase = UpgradePhase::rehearsing, .term = group.term()},
      first_batch_(sequencer.end().index),
      now_ns_(now_ns),
      deadline_ns_(now_ns + std::int64_t{request_.timeout_ms} * 1'000'000),
      all_connected_ns_(now_ns) {
  check_exclusions();
}

void UpgradeCoordinator::check_exclusions() {
  std::set<std::uint64_t> unknown = request_.without;
  int margin = 0;  // Voters that take part, minus those that do not.
  for (const auto& each : group_.participants()) {
    const bool is_excluded = unknown.erase(each.id) != 0;
    if (each.is_voter) margin += is_excluded ? -1 : 1;
  }
  if (!unknown.empty())
    abandon(fmt::format("--without-members names node {}, which is not a member", *unknown.begin()));
  if (margin <= 0) abandon("--without-members must leave a majority of the voters");
  if (request_.without.contains(group_.self()))
    abandon("--without-members names the leader; run `lockstep cluster transfer` first");
}

void UpgradeCoordinator::require_confirmation(const UpgradeMessage& report) {
  if (report.header.widens_access == 0 || request_.is_confirmed || request_.is_dry_run) return;

  progress_.plan = report.record.reason;
  progress_.expected_pause_ms = report.header.pause_ms;
  abandon(std::string(unconfirmed_access_reason));
}

void UpgradeCoordinator::abandon(std::string reason) {
  if (!has_ended_ && progress_.phase != UpgradePhase::activating && progress_.reason.empty())
    progress_.reason = std::move(reason);
}

void UpgradeCoordinator::on_report(std::uint64_t sender, const UpgradeMessage& report) {
  if (report.header.attempt != request_.attempt) return;
  if (report.header.step == UpgradeStep::fenced) {
    fenced_.insert(sender);
    reports_.erase(sender);
  }
  require_confirmation(report);
  const bool had_reported = reports_.contains(sender);
  if (report.header.step == UpgradeStep::failed)
    abandon(fmt::format("the {} failed on node {}: {}", is_frozen() ? "migration" : "trial migration", sender,
                        report.record.reason));
  else if (report.header.step == report_for(order_) && report.header.round == round_)
    reports_[sender] = report;
  if (!had_reported && reports_.contains(sender) && !is_frozen()) next_order_ns_ = 0;  // Starts the next trial.
}

bool UpgradeCoordinator::poll(std::int64_t now_ns) {
  now_ns_ = now_ns;
  if (has_ended_) return false;

  const bool is_new_term = group_.term() != progress_.term;
  if (progress_.phase == UpgradePhase::activating) return is_new_term && end(UpgradePhase::activating);
  if (is_new_term || !group_.leads()) abandon(std::string(changed_leader_reason));

  const bool is_complete = has_all_reports();
  if (is_complete) compare_reports();
  const bool catches_up = is_complete && needs_catch_up();
  if (is_complete && !catches_up && !is_frozen()) check_plan();
  if (!progress_.reason.empty()) return end_abandoned();

  if (catches_up) {
    round_ += 1;
    order_ = UpgradeStep::catch_up;
    reports_.clear();
    send_order(order_);
    return true;
  }

  if (is_complete && proceed_at_ns_ == INT64_MAX) {
    proceed_at_ns_ = request_.is_dry_run ? 0 : now_ns + std::int64_t{request_.plan_wait_ms} * 1'000'000;
    next_order_ns_ = 0;  // Publishes the plan. The orders go on during the wait, so that the members keep their trial.
  }
  if (is_complete && now_ns >= proceed_at_ns_) return is_frozen() ? activate() : freeze();

  if (now_ns < next_order_ns_) return false;
  send_order(order_);
  return true;
}

bool UpgradeCoordinator::has_all_reports() {
  bool has_all = true;
  bool are_connected = true;
  for (const auto& each : group_.participants()) {
    if (!migrates(each.id) || (each.is_connected && reports_.contains(each.id))) continue;
    has_all = false;
    are_connected = are_connected && each.is_connected;
    if (!each.is_connected && now_ns_ >= all_connected_ns_ + reconnect_limit_ns)
      abandon(
          fmt::format("node {0} is unreachable; repair it as `recover` says, or pass --without-members {0}", each.id));
    if (now_ns_ >= deadline_ns_)
      abandon(fmt::format("node {} did not finish the {}",
                          is_frozen() || reports_.contains(each.id) ? each.id : rehearsing_member(),
                          is_frozen() ? "migration within --max-pause" : "trial migration within --timeout-ms"));
  }
  if (are_connected) all_connected_ns_ = now_ns_;
  return has_all;
}

/// The first catch-up covers the trials of all members, so it overestimates the pause. A second one covers only the
/// first, including the wait for the slowest member. It costs each member a snapshot, so it must be worth that.
bool UpgradeCoordinator::needs_catch_up() const {
  constexpr std::uint32_t short_pause_ms = 1000;
  constexpr std::uint64_t few_batches = 256;
  if (round_ == 0) return true;
  if (round_ > 1 || proceed_at_ns_ != INT64_MAX) return false;
  const bool is_busy = sequencer_.end().index > first_batch_ + few_batches;
  return longest_pause_ms() > request_.max_pause_ms || (is_busy && longest_pause_ms() > short_pause_ms);
}

std::uint32_t UpgradeCoordinator::longest_pause_ms() const {
  std::uint32_t longest = 0;
  for (const auto& [sender, report] : reports_) longest = std::max(longest, report.header.pause_ms);
  return longest;
}

void UpgradeCoordinator::compare_reports() {
  const auto& [first, expected] = *reports_.begin();
  for (const auto& [sender, report] : reports_) {
    if (const std::string difference = report_difference(expected.record, report.record); !difference.empty())
      abandon(fmt::format("nodes {} and {} {}", first, sender, difference));
  }
  if (is_frozen() && expected.record.to != freeze_.to)
    abandon("the [genesis] settings changed after the trial migration");
}

void UpgradeCoordinator::check_plan() {
  if (!progress_.reason.empty()) return;  // The members disagree, so there is no common plan.
  progress_.expected_pause_ms = longest_pause_ms();
  progress_.plan = reports_.begin()->second.record.reason;
  check_exclusions();  // Validate --without-members again, because the membership may have changed during the trial
                       // migration.
  if (!request_.is_dry_run && progress_.expected_pause_ms > request_.max_pause_ms)
    abandon(
        fmt::format("the expected pause of {} ms exceeds --max-pause; pass --max-pause {}, and give clients a longer "
                    "request timeout than that",
                    progress_.expected_pause_ms, suggested_max_pause_s(progress_.expected_pause_ms)));
}

bool UpgradeCoordinator::freeze() {
  if (request_.is_dry_run) return end(UpgradePhase::rehearsed);

  // Count max_pause_ms from now, not from when the record that pauses writes is logged. A stalled thread or disk can
  // delay that record, and client requests are already waiting during the delay.
  const std::int64_t pause_end_ns = now_ns_ + std::int64_t{request_.max_pause_ms} * 1'000'000;
  deadline_ns_ = std::min(deadline_ns_, pause_end_ns);
  if (now_ns_ >= deadline_ns_) {
    abandon("the leader could not pause writes within --max-pause or --timeout-ms; check its disk and its load");
    return end_abandoned();
  }

  if (!sequencer_.freeze()) return true;
  freeze_ = reports_.begin()->second.record;
  freeze_.reason.clear();
  freeze_.to.frozen_batch = sequencer_.end().index + 1;
  if (!sequencer_.seal_upgrade(RecordKind::freeze, encode(freeze_), request_.ordered_by)) return false;

  progress_.phase = UpgradePhase::migrating;
  progress_.frozen_batch = freeze_.to.frozen_batch;
  progress_.frozen_at_ns = now_ns_;
  deadline_ns_ = pause_end_ns;
  reports_.clear();
  log(LogLevel::info, "upgrade", "paused writes at batch {} for the upgrade to release {}", progress_.frozen_batch,
      freeze_.to.release);

  order_ = UpgradeStep::migrate;
  send_order(order_);
  return true;
}

bool UpgradeCoordinator::activate() {
  const UpgradeRecord& agreed = reports_.begin()->second.record;
  if (!sequencer_.seal_upgrade(RecordKind::activate, encode(agreed), request_.ordered_by)) return false;
  progress_.phase = UpgradePhase::activating;
  log(LogLevel::info, "upgrade", "activating release {} with state root {}", agreed.to.release,
      agreed.new_root.short_hex());
  return true;
}

bool UpgradeCoordinator::end_abandoned() {
  if (is_frozen() && group_.leads() && group_.term() == progress_.term) {
    freeze_.reason = progress_.reason.substr(0, journaled_reason_bytes);
    if (group_.is_copying() || !sequencer_.seal_upgrade(RecordKind::abandon, encode(freeze_), request_.ordered_by))
      return false;
  }
  log(LogLevel::warning, "upgrade", "abandoned the upgrade to release {}: {}", request_.release, progress_.reason);
  return end(UpgradePhase::abandoned);
}

bool UpgradeCoordinator::end(UpgradePhase phase) {
  progress_.phase = phase;
  has_ended_ = true;
  sequencer_.unfreeze();
  if (phase != UpgradePhase::activating) send_order(UpgradeStep::cancel);
  return true;
}

void UpgradeCoordinator::send_order(UpgradeStep step) {
  next_order_ns_ = now_ns_ + order_interval_ns;
  const UpgradeMessageHeader order{.step = step,
                                   .round = round_,
                                   .attempt = request_.attempt,
                                   .frozen_batch = progress_.frozen_batch,
                                   .release = request_.release,
                                   .pause_ms = request_.max_pause_ms};
  for (const auto& each : group_.participants()) {
    const bool must_wait =
        step == UpgradeStep::rehearse && !reports_.contains(each.id) && each.id != rehearsing_member();
    if (migrates(each.id) && !must_wait) group_.send(each.id, {order});
  }
}

/// Returns the member whose turn it is to run the trial migration. The leader is last.
std::uint64_t UpgradeCoordinator::rehearsing_member() const {
  for (const auto& each : group_.participants())
    if (each.id != group_.self() && migrates(each.id) && !reports_.contains(each.id)) return each.id;
  return group_.self();
}

}  // namespace lockstep
