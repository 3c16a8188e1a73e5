// SPDX-License-Identifier: Apache-2.0
#include "server/upgrade/upgrade_agent.hpp"

#include <fmt/format.h>

#include <utility>

#include "base/log.hpp"
#include "replay/core/release_executable.hpp"

namespace lockstep {
namespace {

constexpr std::int64_t upgrade_poll_ns = 1'000'000;
/// A member frees the copy of its state that it made for an upgrade after this long without an upgrade message from
/// the leader.
constexpr std::int64_t order_lease_ns = 10'000'000'000;
/// The leader waits this long before it switches to the new release, so that it can first tell the followers that the
/// upgrade is committed.
constexpr std::int64_t leader_linger_ns = 10'000'000;

/// Fails if the executable that `directory` holds for the running release is not the build that is running.
Result<void> require_installed_build(const std::string& directory, std::uint32_t release) {
  const auto installed = LOCKSTEP_TRY(ReleaseExecutable::find(directory, release));
  if (!installed || installed->build() == cluster::own_build()) return {};
  return fail(ErrorCode::usage,
              fmt::format("release {0} is running, but {1} is another build; to upgrade to that build, install it as "
                          "NAME-{2}, install the running build as NAME-{0}, and run `upgrade {2}`",
                          release, installed->path(), release + 1));
}

}  // namespace

UpgradeAgent::UpgradeAgent(const NodeEnvironment& env, StateMachine& state, CommitLog& commit_log,
                           std::int64_t frozen_at_ns)
    : env_(env),
      state_(state),
      sequencer_(commit_log.sequencer()),
      group_(commit_log.replicator().upgrades()),
      paused_since_ns_(frozen_at_ns) {}

Result<void> UpgradeAgent::request(UpgradeRequest wanted) {
  const std::uint32_t current = state_.genesis().release;
  if (wanted.release == current) return require_installed_build(env_.config.releases, current);
  if (wanted.release < current)
    return fail(ErrorCode::usage,
                fmt::format("release {0} is running, so the next release is {1}; to upgrade or to roll back, build the "
                            "program with `.release = {2}`, install it as NAME-{1} and run `upgrade {1}`. A rollback "
                            "needs a migrate() hook that reverses each hook that changed the meaning of a value",
                            current, current + 1, env_.application.release() + 1));
  const std::lock_guard guard(mutex_);
  if (wanted.attempt == status_.progress.attempt) return {};
  if (is_coordinating_.exchange(true, std::memory_order_relaxed))
    return fail(ErrorCode::busy, "another upgrade is in progress; wait until it ends");
  status_.progress = {.attempt = wanted.attempt, .phase = UpgradePhase::rehearsing};
  requested_ = std::move(wanted);
  is_cancelled_ = false;
  env_.reactor().wake();
  return {};
}

void UpgradeAgent::cancel() {
  const std::lock_guard guard(mutex_);
  is_cancelled_ = true;
}

UpgradeStatus UpgradeAgent::status() const {
  const std::lock_guard guard(mutex_);
  return status_;
}

bool UpgradeAgent::is_active() const {
  return is_coordinating() || migration_ != nullptr || group_.has_received() || sequencer_.activation().has_value() ||
         paused_since_ns_ != 0;
}

int UpgradeAgent::do_work(const Now& now) {
  deadline_ns_ = INT64_MAX;
  if (!is_active() || wants_switch()) return 0;
  now_ns_ = now.steady_ns;
  deadline_ns_ = now_ns_ + upgrade_poll_ns;
  int done = 0;
  for (const auto& [sender, message] : group_.take_received()) {
    if (message.is_order())
      on_order(sender, message.header);
    else if (coordinator_)
      coordinator_->on_report(sender, message);
    ++done;
  }
  if (migrate()) ++done;
  if (coordinate()) ++done;
  if (watch_activation()) ++done;
  measure_pause();
  return done;
}

bool UpgradeAgent::coordinate() {
  const std::lock_guard guard(mutex_);
  if (requested_) coordinator_.emplace(group_, sequencer_, *std::exchange(requested_, std::nullopt), now_ns_);
  if (!coordinator_) return false;
  if (is_cancelled_) coordinator_->abandon("the operator interrupted the command or stopped the leader");
  const bool worked = coordinator_->poll(now_ns_);
  if (worked) status_.progress = coordinator_->progress();
  if (coordinator_->has_ended()) coordinator_.reset();
  is_coordinating_.store(coordinator_.has_value(), std::memory_order_relaxed);
  return worked;
}

void UpgradeAgent::on_order(std::uint64_t sender, const UpgradeMessageHeader& order) {
  if (order.step == UpgradeStep::cancel || (migration_ != nullptr && migration_->order().attempt != order.attempt)) {
    discard_at_ns_ = 0;
    return;
  }
  if (migration_ == nullptr) migration_ = std::make_unique<MemberMigration>(env_, state_, order);
  migration_->on_order(order);
  was_ordered_.store(true, std::memory_order_relaxed);
  ordered_by_ = sender;
  discard_at_ns_ = now_ns_ + order_lease_ns;
  if (migration_->report()) group_.send(sender, *migration_->report());
}

bool UpgradeAgent::migrate() {
  if (migration_ == nullptr) return false;
  const bool worked = migration_->poll();
  if (worked && migration_->report()) group_.send(ordered_by_, *migration_->report());
  group_.set_copying(migration_->is_copying());
  if (now_ns_ >= discard_at_ns_ && !migration_->holds_queries() && !sequencer_.activation()) discard_migration();
  return worked;
}

/// Destroys migration_ on another thread, because ending its child process and freeing its copy of the state would
/// delay heartbeats.
void UpgradeAgent::discard_migration() {
  was_ordered_.store(false, std::memory_order_relaxed);
  discarding_ =
      std::async(std::launch::async, [unused = std::move(migration_), earlier = std::move(discarding_)]() mutable {
        unused.reset();
        earlier = {};
      });
}

bool UpgradeAgent::watch_activation() {
  if (!sequencer_.has_reached_activation() || group_.is_copying()) return false;
  if (switch_at_ns_ == INT64_MAX) switch_at_ns_ = now_ns_ + (group_.leads() ? leader_linger_ns : 0);
  if (now_ns_ < switch_at_ns_) return false;
  switch_.activation = *sequencer_.activation();
  if (migration_ != nullptr) switch_.state = migration_->take_state(switch_.activation);
  if (switch_.state) switch_.migrated_by = migration_->next();
  if (coordinator_) switch_.frozen_at_ns = coordinator_->progress().frozen_at_ns;
  log(LogLevel::info, "upgrade", "switching to release {} after batch {}", switch_.activation.to.release,
      switch_.activation.position.index);
  wants_switch_.store(true, std::memory_order_release);
  return true;
}

/// Records how long the upgrade paused writes. The pause ends when the new release has executed its first
/// batch: the no-op entry that a leader appends after its election.
void UpgradeAgent::measure_pause() {
  if (paused_since_ns_ == 0) return;
  if (state_.execution().pool().executed_by_all() == state_.replay_end().index) return;
  const std::lock_guard guard(mutex_);
  status_.pause_ms = static_cast<std::uint64_t>((now_ns_ - std::exchange(paused_since_ns_, 0)) / 1'000'000);
  log(LogLevel::info, "upgrade", "release {} is serving; writes were paused for {} ms", state_.genesis().release,
      *status_.pause_ms);
}

}  // namespace lockstep
