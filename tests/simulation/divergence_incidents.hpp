// SPDX-License-Identifier: Apache-2.0
#pragma once

/// Makes one request of a group nondeterministic or flips a bit of one member, restarts members, and runs
/// `recover unfence` as an operator would. ToldResults judges the replies. None may follow from a flipped bit.
///
/// Only a hash can reveal a changed result. An incident is *witnessed* if every member has synced such a hash before a
/// fault strikes. Other incidents begin amid the faults, and may change digests without a break.
///
/// A request stays nondeterministic. An incident therefore begins again if a member replays that request later.

#include "server/recovery/unfence.hpp"
#include "tests/simulation/cluster_checks.hpp"
#include "tests/simulation/linked_groups.hpp"

namespace lockstep::linked_groups {

class DivergenceIncidents {
 public:
  /// Calls `on_end` once no member has the state of an incident any more.
  DivergenceIncidents(LinkedGroups& linked, std::size_t group, Totals& totals, std::function<void()> on_end)
      : linked_(linked),
        group_(group),
        members_(linked.groups[group]),
        told_(linked.results[group].told),
        totals_(totals),
        on_end_(std::move(on_end)) {}

  /// Does nothing during an earlier incident.
  void begin(bool is_witnessed) {
    if (phase_ != Phase::idle) return;
    phase_ = is_witnessed ? Phase::calming : Phase::choosing;
    deadline_ = linked_.now() + patience;
    processes_.clear();
  }

  /// Expects fenced members, because some of them may have other results of the batch that an operator skips.
  void note_confirmed_skip(std::uint64_t batch) { doubt_after(batch - 1); }

  void step() {
    if (phase_ == Phase::calming) await_calm();
    if (phase_ == Phase::choosing && !linked_.has_load) phase_ = Phase::idle;
    if (phase_ == Phase::hashing) await_hashes();
    if (phase_ != Phase::repairing) return;

    if (is_standalone() && members_.is_rejected(0)) unfence_standalone();
    if (!is_standalone() && linked_.below(300) == 0) unfence();
    if (linked_.below(200) == 0) await_snapshots();
  }

  /// Restarts members, so that they replay the request or start from a saved state.
  void inject_restarts() {
    std::erase_if(stopping_, [this](const Process& process) { return continue_stop(process); });
    if (phase_ != Phase::repairing || restarts_left_ == 0 || linked_.below(1000) != 0) return;

    --restarts_left_;
    const bool restarts_all = linked_.below(2) == 0;
    const bool is_clean = linked_.below(2) == 0 || members_.durability() == Durability::none;
    for (const Process& process : running()) {
      if (members_.may_fail(process.member) || (!restarts_all && linked_.below(3) != 0)) continue;
      is_clean ? stopping_.push_back(process) : members_.kill(process.member, Crash::process_crash);
    }
  }

  /// With few values, the request behaves like a cache that some processes share. With many, it is like a clock.
  void on_report(HistoryStep& step) {
    if (!members_.running_member() && !is_replaying_offline_) return;
    const bool is_next = victim_ ? flipped_ != 0 && step.previous == flipped_ : step.seq > newest_seq_;
    newest_seq_ = std::max(newest_seq_, step.seq);
    if (phase_ == Phase::choosing && is_next) choose(step);

    const auto faulty = faulty_.find(step.request);
    if (faulty == faulty_.end()) return;
    step.digest += linked_.below(faulty->second.values);
    doubt_after(faulty->second.equal_batch);
  }

  /// No write barrier sees the change.
  void flip_bit(std::uint64_t& memory) {
    if (phase_ != Phase::choosing || !victim_ || members_.running_member() != victim_ || flipped_ != 0 || memory == 0)
      return;
    memory ^= std::uint64_t{1} << linked_.below(64);
    flipped_ = memory;
    members_.trace("a bit flips on node {}", *victim_ + 1);
    ++totals_[members_.leader() == victim_ ? "bits_flipped_on_leaders" : "bits_flipped_on_followers"];
  }

  [[nodiscard]] bool is_active() const { return phase_ == Phase::hashing || phase_ == Phase::repairing; }
  [[nodiscard]] bool is_finished() const { return phase_ == Phase::idle && stopping_.empty(); }
  /// Returns what has kept the operator's last command from taking a step.
  [[nodiscard]] const std::string& last_obstacle() const { return last_obstacle_; }
  /// Returns true while no fault should strike.
  [[nodiscard]] bool needs_calm() const { return phase_ == Phase::calming || !processes_.empty(); }
  /// Returns true if the operator has given a command since the last call.
  [[nodiscard]] bool take_command() { return std::exchange(has_commanded_, false); }

 private:
  using Crash = SimulatedMembers::Crash;
  using Doubt = ToldResults::Doubt;
  using Process = SimulatedMembers::Process;

  enum class Phase { idle, calming, choosing, hashing, repairing };
  struct FaultyRequest {
    std::uint64_t values = 1;       ///< The number of results that it can have.
    std::uint64_t equal_batch = 0;  ///< A batch before the request.
  };

  static constexpr std::chrono::seconds patience{3};

  [[nodiscard]] bool is_standalone() const { return members_.size() == 1; }
  [[nodiscard]] std::vector<Process> running() const {
    std::vector<Process> all;
    for (std::uint32_t i = 0; i != members_.size(); ++i)
      if (members_.is_up(i)) all.push_back(members_.process_of(i));
    return all;
  }

  // The beginning.

  void await_calm() {
    const auto executes = [this](const Process& process) { return !linked_.has_halted(group_, process.member); };
    const bool is_calm = members_.all_caught_up() && newest_seq_ != 0 && std::ranges::all_of(running(), executes);
    if (!is_calm && linked_.now() < deadline_) return;

    phase_ = Phase::choosing;
    if (!is_calm) return;
    processes_ = running();
    leader_ = members_.leader();
    deadline_ = linked_.now() + patience;
    if (processes_.size() >= 3 && linked_.below(3) == 0)
      victim_ = linked_.below(2) == 0 ? leader_ : processes_.at(linked_.below(processes_.size())).member;
  }

  void choose(const HistoryStep& step) {
    members_.trace("seq {} is faulty", step.seq);
    faulty_seq_ = step.seq;
    const std::uint64_t equal_batch = members_.oracle().hashed_index_before(step.seq);
    if (!victim_) faulty_[step.request] = {linked_.below(3) == 0 ? UINT64_MAX : 2, equal_batch};

    doubt_after(equal_batch);
    phase_ = Phase::hashing;
    restarts_left_ = 4;
    told_.set_waiting(true);
    linked_.has_unreplayable_range[group_] = true;
  }

  void await_hashes() {
    const bool is_disturbed =
        processes_.empty() || linked_.now() > deadline_ || std::ranges::any_of(processes_, [this](const Process& each) {
          return !members_.is_running(each) && !has_hash(each.member);
        });
    const auto has_hashed = [this](const Process& process) { return has_hash(process.member); };
    if (!is_disturbed && (linked_.below(20) != 0 || !std::ranges::all_of(processes_, has_hashed))) return;

    for (const Process& process : running()) {
      MemoryDisk& disk = members_.at(process.member).disk();
      if (is_disturbed || members_.may_fail(process.member)) break;
      REQUIRE(disk.sync(must(OwnedFile::open(disk, "/node/hashlog", OpenMode::append)).id()));
    }

    members_.trace("the incident is {}witnessed", is_disturbed ? "not " : "");
    ++totals_[is_disturbed ? "unwitnessed_divergences" : "witnessed_divergences"];
    told_.set_doubt(is_disturbed ? Doubt::replies : Doubt::views);
    told_.set_waiting(false);
    processes_.clear();
    phase_ = Phase::repairing;
  }

  [[nodiscard]] bool has_hash(std::uint32_t member) {
    if (!members_.is_up(member)) return false;
    const auto recorded = read_hash_log(members_.at(member).disk(), "/node");
    return recorded && !recorded->entries.empty() && recorded->entries.back().last_seq >= faulty_seq_;
  }

  void doubt_after(std::uint64_t equal_batch) {
    members_.oracle().doubt_hashes_after(equal_batch);
    save_after_.reset();
    snapshot_after_.reset();
    if (is_active()) return;

    told_.set_doubt(Doubt::views);
    processes_.resize(phase_ == Phase::choosing ? processes_.size() : 0);
    phase_ = Phase::repairing;
  }

  /// Returns true once the process has ended.
  bool continue_stop(const Process& process) {
    if (!members_.is_running(process)) return true;
    if (!members_.poll_shutdown(process.member)) return false;

    if (members_.tolerates_power_cut(process.member))
      members_.stop(process.member);
    else
      members_.kill(process.member, Crash::process_crash);
    return true;
  }

  // The operator.

  void unfence_standalone() {
    members_.kill(0, Crash::process_crash);
    MemoryDisk disk = members_.disk_of(0).copy();
    has_commanded_ = true;

    is_replaying_offline_ = true;
    const auto unfenced = cluster::unfence(disk, "/node", {&members_.application_of(0), true, false});
    is_replaying_offline_ = false;
    if (unfenced && unfenced->doubted) confirm(unfenced->doubted->range);
    // This replay may happen to reproduce the hashes.
    if (!unfenced) REQUIRE_MESSAGE(unfenced.error().message.contains("nothing to unfence"), unfenced.error().message);
    futile_commands_ = unfenced ? 0 : futile_commands_ + 1;
    if (futile_commands_ == 100)
      members_.oracle().report_violation(invariant::convergence, "the node cannot start, and has nothing to unfence");

    members_.replace_disk(0, std::move(disk));
    members_.start(0);
  }

  /// Takes one step of the command. A member of an earlier epoch gets no order, because it must rejoin by itself.
  void unfence() {
    const Unfencer command = unfencer_of(members_);
    auto plan = command.plan(choice_);
    if (plan ? plan->source.serves && !plan->dispute : plan.error().code == ErrorCode::usage) choice_ = 0;
    last_obstacle_ = plan ? "" : plan.error().message;
    if (plan && plan->source.serves && !plan->needed_break.exists())
      totals_["rejoining_members"] +=
          static_cast<std::int64_t>(std::erase_if(plan->fenced, std::mem_fn(&MemberReport::is_rejoining)));
    if (!plan || plan->fenced.empty()) return;

    has_commanded_ = true;
    // Any voter may still have the state that the clients saw, so the command waits for all of them.
    if (!plan->source.serves && plan->needed_break.exists() && !plan->missing_voters.empty()) return;
    if (plan->dispute && choice_ != plan->source.node && !accepts_source(command, *plan)) return;

    if (plan->needed_break.exists()) confirm(plan->needed_break);
    if (plan->source.serves && plan->fenced.front().keeps_state) ++totals_["kept_states"];
    if (!plan->source.serves)
      members_.trace("the operator resumes node {}; {}", plan->source.node, join(plan->doubts, "; "));
    if (!plan->needed_break.exists()) ++totals_[plan->source.serves ? "fetch_steps" : "lossless_resumptions"];
    if (const auto started = command.start(*plan); !started) members_.trace("{}", started.error().message);
  }

  /// The operator takes the side that a replay supports. If no replay is possible, it takes the majority, or waits.
  bool accepts_source(const Unfencer& command, const UnfencePlan& plan) {
    const DisputeVerdict verdict = command.judge(*plan.dispute, {});
    if (!verdict.needs_choice) return true;
    ++totals_["disputes"];
    // Only the application's author can judge a nondeterministic request.
    if (!victim_ || verdict.supported == 0U) return true;
    last_obstacle_ = join(verdict.failures, "; ");
    if (!verdict.supported && !plan.dispute->is_outvoted) return false;

    choice_ = plan.dispute->sides[verdict.supported.value_or(1)].front().node;
    members_.trace("the operator chooses node {}", choice_);
    if (plan.source.serves) std::ignore = command.fence_all(plan, plan.dispute->batch);
    return false;
  }

  void confirm(const HistoryBreak& named) {
    members_.trace("the operator confirms that {}", named.text());
    ++totals_["breaks"];
    linked_.has_unreplayable_range[group_] = true;
    told_.confirm_break(named.equal_seq);
  }

  // The end.

  /// Makes every member list a snapshot that follows the last run of a faulty request, as after an upgrade to its fix.
  void await_snapshots() {
    const std::optional<std::uint32_t> leader = members_.leader();
    if (!leader || !all_execute()) return;

    const std::uint64_t last_index = members_.status(*leader)->last_index;
    if (!save_after_) save_after_ = last_index;
    if (!snapshot_after_ && !has_saving_batch(*leader, *save_after_ + 1)) return request_snapshot(*leader);
    if (!snapshot_after_) snapshot_after_ = last_index;

    bool have_all = true;
    for (const Process& process : running()) {
      const auto state = load_hard_state(members_.at(process.member).disk(), "/node");
      if (state && state->snapshot_index > *snapshot_after_) continue;
      request_snapshot(process.member);
      have_all = false;
    }
    if (have_all) end();
  }

  [[nodiscard]] bool all_execute() {
    for (std::uint32_t i = 0; i != members_.size(); ++i) {
      if (members_.is_retired(i)) continue;
      if (!members_.is_up(i) || !members_.status(i) || members_.may_fail(i) || members_.waits(i)) return false;
      const auto state = cluster::read_member_state(members_.at(i).disk(), "/node");
      if (!state || state->fence || state->is_removed) return false;
    }
    return true;
  }

  void request_snapshot(std::uint32_t member) { members_.at(member).node().admin_handlers().saved_snapshot(); }

  [[nodiscard]] bool has_saving_batch(std::uint32_t member, std::uint64_t first) {
    auto reader = JournalReader::open(members_.at(member).disk(), "/node", 0);
    while (const auto batch = reader ? reader->next().value_or(std::nullopt) : std::nullopt)
      if (batch->header->index >= first && saves_objects(*batch)) return true;
    return false;
  }

  void end() {
    members_.trace("the divergence has ended");
    if (flipped_ != 0 && told_.continues_from(flipped_))
      members_.oracle().report_violation(invariant::results_are_final, "the state with the flipped bit has prevailed");

    members_.oracle().trust_hashes_after(*snapshot_after_);
    told_.check_replies();
    told_.set_doubt(Doubt::none);
    phase_ = Phase::idle;
    victim_.reset();
    flipped_ = 0;
    on_end_();
  }

  LinkedGroups& linked_;
  std::size_t group_;
  SimulatedMembers& members_;
  ToldResults& told_;
  Totals& totals_;
  std::function<void()> on_end_;

  Phase phase_ = Phase::idle;
  client::Instant deadline_;
  std::vector<Process> processes_;  // Those that must witness the incident.
  std::optional<std::uint32_t> leader_;
  std::map<std::uint64_t, FaultyRequest> faulty_;  // By HistoryStep::request.
  std::uint64_t faulty_seq_ = 0;
  std::uint64_t newest_seq_ = 0;
  std::optional<std::uint32_t> victim_;  // The member on which a bit flips.
  std::uint64_t flipped_ = 0;            // The digest with that bit.

  int restarts_left_ = 0;
  std::vector<Process> stopping_;
  std::uint64_t choice_ = 0;  // The value of --source.
  std::string last_obstacle_;
  bool has_commanded_ = false;
  bool is_replaying_offline_ = false;
  int futile_commands_ = 0;                      // In a row.
  std::optional<std::uint64_t> save_after_;      // The hosted objects must be saved after this batch.
  std::optional<std::uint64_t> snapshot_after_;  // That save has happened by this batch.
};

}  // namespace lockstep::linked_groups
