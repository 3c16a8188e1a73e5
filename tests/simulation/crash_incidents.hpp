// SPDX-License-Identifier: Apache-2.0
#pragma once

/// Crashes the handlers of one group, and ends a lasting halt as an operator would.

#include "cluster/replicator.hpp"
#include "tests/simulation/divergence_incidents.hpp"
#include "tests/simulation/linked_groups.hpp"

namespace lockstep::linked_groups {

class CrashIncidents {
 public:
  enum class Kind {
    call,        ///< A timer repeats a call that crashes every member.
    request,     ///< A client's request crashes every member.
    some_hosts,  ///< It crashes only on some hosts, so another member may answer it.
  };

  /// With `confirms_skips`, the operator may skip a request of Kind::some_hosts with --confirm.
  CrashIncidents(LinkedGroups& linked, std::size_t group, DivergenceIncidents& divergences, Totals& totals,
                 bool confirms_skips)
      : linked_(linked),
        group_(group),
        members_(linked.groups[group]),
        divergences_(divergences),
        totals_(totals),
        confirms_skips_(confirms_skips),
        client_(members_, careless_token, linked.below(UINT64_MAX)) {}

  void begin(Kind kind) {
    ++incidents_;
    if (kind == Kind::call) return linked_.send_transfer(group_, "poison");

    const std::uint64_t office = linked_.below(offices);
    const std::span<const std::byte> transfer = linked_.new_transfer(group_, office, "note");
    const std::uint64_t request = decode<regions::Transfer>(transfer.data()).to();
    fragile_hosts_[request] = kind == Kind::request ? every_host : choose_hosts();
    REQUIRE(
        client_.send(wire::FrameKind::request, ref<Office>(office).address(), message_id<regions::Transfer>, transfer));
  }

  void step() {
    if (client_.in_flight() != 0) client_.step();
    while (const auto done = client_.next_completion())
      if (done->result) linked_.results[group_].told.note_reply(done->result->as<regions::Credited>()->balance());

    if (!confirmed_batches_.empty()) watch_breaks();
    check_old_snapshots();
    if (!has_crashed_ && incidents_ != 0 && divergences_.is_active()) notice_halt();
    if (has_crashed_ && linked_.below(200) == 0) operate();
  }

  void on_credit(const regions::Credit& credit, const Context& cx) {
    if (credit.cents() != poison_cents || !members_.running_member() || cx.now() <= fixed_until_) return;
    crashed_at_ = std::max(crashed_at_, cx.now());
    crash();
  }

  void on_report(const HistoryStep& step) {
    const auto hosts = fragile_hosts_.find(step.request);
    const std::optional<std::uint32_t> member = members_.running_member();
    if (hosts == fragile_hosts_.end() || !member || (hosts->second >> *member & 1U) == 0) return;
    crashed_request_ = step.request;
    crash();
  }

  /// Returns true from a crash until all members run and none waits.
  [[nodiscard]] bool is_active() const { return has_crashed_; }
  /// Returns true if the operator has given a command since the last call.
  [[nodiscard]] bool take_command() { return std::exchange(has_commanded_, false); }

  /// Call once the group is quiet.
  void check() {
    check_outages();
    if (confirmed_request_ == 0) return;

    // Any member may lead next, so each must have the skips that give the clients' results.
    // A timer may still add results, so the journals are compared with what clients were told before they caught up.
    ToldResults told = linked_.results[group_].told;
    const std::uint64_t last_index = members_.oracle().committed_index();
    const auto has_stored_commit = [&](std::uint32_t member) {
      return members_.status(member).value_or(consensus::Status()).applied_index >= last_index;
    };

    Totals ignored;
    for (std::uint32_t i = 0; i != members_.size(); ++i) {
      if (!members_.is_up(i)) continue;
      linked_.run_until([&] { return has_stored_commit(i); });
      told.check_histories(linked_.add_totals(members_.at(i).disk().copy(), ignored));
    }
    if (!told.violation().empty()) members_.oracle().report_violation(invariant::results_are_final, told.violation());
  }

 private:
  void check_outages() {
    constexpr std::size_t max_skips = 4;  // For each incident. A jump of the clocks can end a ban early.
    MemoryDisk disk = linked_.leader_disk(group_);
    const std::size_t skips = must(read_skips(disk, "/node")).all.size();
    if (skips > max_skips * std::max<std::size_t>(incidents_, 1))
      members_.oracle().report_violation(invariant::few_outages, pluralize(skips, "skip"));
  }

  using Crash = SimulatedMembers::Crash;
  using Time = decltype(std::declval<Context>().now());
  using Hosts = std::uint32_t;  // Bit N stands for member N.

  struct OldSnapshot {
    std::uint64_t batch = 0;
    HistoryBreak covering;
  };

  static constexpr Hosts every_host = ~Hosts{0};
  static constexpr int max_partial_fixes = 5;
  static constexpr int max_crashes_amid_divergence = 30;

  /// Chooses one member, or all but the leader.
  Hosts choose_hosts() {
    const auto any = static_cast<std::uint32_t>(linked_.below(members_.size()));
    return linked_.below(3) == 0 ? Hosts{1} << any : ~(Hosts{1} << members_.leader().value_or(any));
  }

  void crash() {
    if (!std::exchange(has_crashed_, true)) working_at_ = linked_.now();
    crashes_amid_divergence_ = divergences_.is_active() ? crashes_amid_divergence_ + 1 : 0;
    ++totals_["handler_crashes"];
    // The crash handler lets the journal store what the node has acknowledged.
    if (members_.durability() == Durability::none) members_.stall_in_handler(30'000'000, [] {});
    members_.crash_in_handler(Crash::process_crash);
  }

  /// A member that an operator resumes halts at once, if it had crashed twice before it was fenced.
  void notice_halt() {
    for (std::uint32_t i = 0; i != members_.size(); ++i) has_crashed_ |= linked_.has_halted(group_, i);
    if (has_crashed_) working_at_ = linked_.now();
  }

  void operate() {
    std::vector<std::uint32_t> halted;
    bool all_execute = true;
    for (std::uint32_t i = 0; i != members_.size(); ++i) {
      if (linked_.has_halted(group_, i)) halted.push_back(i);
      all_execute = all_execute && (members_.is_retired(i) || (members_.is_up(i) && !members_.waits(i)));
    }

    // Each crash costs a replay. If that differs, the member is fenced instead of halted, and no skip is possible.
    if (crashes_amid_divergence_ > max_crashes_amid_divergence) {
      crashes_amid_divergence_ = 0;
      fixes_ = max_partial_fixes;
      deploy_fix(halted);
    } else if (halted.empty()) {
      working_at_ = linked_.now();
      has_crashed_ = !all_execute || !members_.leader();
    } else if (linked_.now() - working_at_ > 1s) {
      deploy_fix(halted);
    } else if (members_.size() > 1 && linked_.below(8) == 0) {
      skip(halted[linked_.below(halted.size())]);
    }
  }

  void skip(std::uint32_t member) {
    const auto record = CrashFile::read(members_.at(member).disk(), "/node");
    if (!record) return;
    const InvocationId id = record->crash.invocation.id;
    const auto hosts = fragile_hosts_.find(crashed_request_);
    const bool confirms = confirms_skips_ && hosts != fragile_hosts_.end() && hosts->second != every_host;

    if (confirms && std::exchange(confirmed_request_, crashed_request_) != crashed_request_) {
      lose_survivors(hosts->second);
      working_at_ = linked_.now() + 2s;  // The command waits for the members that are down.
    }
    if (confirms) {
      confirmed_batches_.insert(id.batch);
      divergences_.note_confirmed_skip(id.batch);
    }

    members_.trace("the operator asks node {} to skip {}{}", member + 1, id.text(), confirms ? " with --confirm" : "");
    ++totals_[confirms ? "confirmed_skips" : "requested_skips"];
    has_commanded_ = true;
    if (members_.is_up(member)) std::ignore = members_.at(member).node().replicator()->request_skip(id, confirms);
  }

  /// Tells the oracle about the break of a confirmed skip, once that has committed.
  void watch_breaks() {
    for (std::uint32_t i = 0; i != members_.size(); ++i) {
      const cluster::Replicator* const replicator = members_.is_up(i) ? members_.at(i).node().replicator() : nullptr;
      const HistoryBreak known = replicator != nullptr ? replicator->last_break() : HistoryBreak();
      const auto is_covered = [&](std::uint64_t batch) { return known.covers(batch); };
      if (known.last_batch <= epoch_ || std::ranges::none_of(confirmed_batches_, is_covered)) continue;

      Disk& disk = members_.at(i).disk();
      const auto breaks = read_skip_breaks(disk, "/node");
      const auto after = break_over(disk, "/node", known.last_batch + 1, 0);
      if (!breaks || std::ranges::count(*breaks, known) == 0 || !after) continue;

      members_.trace("a skip has the break that {}", known.text());
      ++totals_["skips_with_breaks"];
      if (!confirmed_batches_.contains(known.equal_batch + 1)) ++totals_["skips_within_breaks"];
      note_old_snapshots(known);
      epoch_ = known.last_batch;
      linked_.results[group_].told.confirm_skip(known.equal_seq, after->equal_seq);
      divergences_.note_confirmed_skip(known.equal_batch + 1);
    }
  }

  /// No member has replayed with the skip yet, so a snapshot from the skipped batch on has the old results.
  void note_old_snapshots(const HistoryBreak& known) {
    const std::uint64_t skipped_batch = *confirmed_batches_.upper_bound(known.equal_batch);
    for (std::uint32_t i = 0; i != members_.size(); ++i) {
      const std::uint64_t snapshot = members_.is_up(i) ? start_snapshot_of(i) : 0;
      if (snapshot >= skipped_batch && known.covers(snapshot) && *confirmed_batches_.rbegin() == skipped_batch)
        old_snapshots_[i] = {snapshot, known};
    }
  }

  /// Such a member must be fenced by the time that it has stored the skip.
  void check_old_snapshots() {
    std::erase_if(old_snapshots_, [this](const auto& entry) {
      const auto& [member, old] = entry;
      if (!members_.is_up(member) || members_.may_fail(member) || start_snapshot_of(member) != old.batch) return true;

      Disk& disk = members_.at(member).disk();
      const auto breaks = read_skip_breaks(disk, "/node");
      const auto state = cluster::read_member_state(disk, "/node");
      if (!breaks || !state || std::ranges::count(*breaks, old.covering) == 0) return false;

      ++totals_["snapshots_within_skips"];
      if (!state->fence)
        members_.oracle().report_violation(invariant::results_are_final, "a snapshot of an earlier epoch is in use");
      return true;
    });
  }

  std::uint64_t start_snapshot_of(std::uint32_t member) {
    return load_hard_state(members_.at(member).disk(), "/node").value_or(HardState()).snapshot_index;
  }

  /// No skip is possible while a member runs that has executed the request.
  void lose_survivors(Hosts fragile) {
    for (std::uint32_t i = 0; i != members_.size(); ++i) {
      if ((fragile >> i & 1U) != 0 || !members_.is_up(i) || members_.may_fail(i)) continue;
      members_.kill(i, Crash::process_crash);
      members_.keep_down(i, static_cast<std::int64_t>(1'500'000'000 + linked_.below(1'000'000'000)));
    }
  }

  /// A halt lasts if a member cannot prove that it has released nothing. The first fixes cover only the crashes so far.
  void deploy_fix(const std::vector<std::uint32_t>& halted) {
    members_.trace("the operator deploys a fix");
    fixed_until_ = ++fixes_ > max_partial_fixes ? crashed_at_ + 24h : crashed_at_;
    fragile_hosts_.clear();
    working_at_ = linked_.now();

    for (std::uint32_t i = 0; i != members_.size(); ++i) members_.raise_handler_timeout(i);
    for (const std::uint32_t member : halted)
      if (!members_.may_fail(member)) members_.kill(member, Crash::process_crash);
  }

  LinkedGroups& linked_;
  std::size_t group_;
  SimulatedMembers& members_;
  DivergenceIncidents& divergences_;
  Totals& totals_;
  bool confirms_skips_;
  GroupClient client_;

  std::size_t incidents_ = 0;
  std::map<std::uint64_t, Hosts> fragile_hosts_;  // By HistoryStep::request.
  std::uint64_t crashed_request_ = 0;
  std::uint64_t confirmed_request_ = 0;
  std::set<std::uint64_t> confirmed_batches_;
  std::uint64_t epoch_ = 0;                             // That of the last such skip.
  std::map<std::uint32_t, OldSnapshot> old_snapshots_;  // By member.
  Time crashed_at_;
  Time fixed_until_;
  client::Instant working_at_;
  int fixes_ = 0;
  int crashes_amid_divergence_ = 0;
  bool has_crashed_ = false;
  bool has_commanded_ = false;
};

}  // namespace lockstep::linked_groups
