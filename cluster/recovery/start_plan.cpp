// SPDX-License-Identifier: Apache-2.0
#include "cluster/recovery/start_plan.hpp"

#include <algorithm>
#include <vector>

#include "cluster/recovery/start_steps.hpp"
#include "journal/snapshot/snapshot_install.hpp"

namespace lockstep {
namespace {

using Facts = const StartFacts&;
using Next = cluster::Fence::Next;
using enum StartStep;

bool has_order(Facts facts, Next next) {
  return facts.is_configured_as_member && facts.member.fence && facts.member.fence->next == next;
}

bool waits(Facts facts) {
  return facts.is_member && facts.crash_record.wait.is_waiting != 0;
}

/// A replay that has failed may succeed once its cause is fixed, for example a variable of the environment.
bool may_retry_replay(Facts facts) {
  const std::optional<cluster::Fence>& fence = facts.member.fence;
  const bool has_failed_replay = fence && fence->cause == cluster::Fence::Cause::replay && fence->next == Next::wait;
  const bool has_gaps = facts.journal && facts.journal->has_gaps;
  return has_failed_replay && !waits(facts) && facts.snapshot_batch < fence->batch && facts.is_last_build &&
         !facts.is_upgrading && !has_gaps;
}

/// A member that has crashed only once, or has an operator's order, does not load its state before the verdict.
bool halts(Facts facts) {
  const CrashRecord& record = facts.crash_record;
  return record.crash.halts() && record.crash.invocation.id.batch > facts.snapshot_batch &&
         (!facts.is_member || (waits(facts) && !record.wait.ordered_skip.is_valid()));
}

struct Row {
  bool (*applies)(Facts);
  StartPlan plan;
};

// clang-format off
constexpr Row start_table[] = {
    {[](Facts f) { return f.member.is_removed; },
     {refuse_removed, "refuse_removed", "fails, because the member was removed from its cluster"}},
    {[](Facts f) { return f.is_configured_as_member && f.has_pending_install; },
     {install_snapshot, "install_snapshot", "replaces the journal with the snapshot that the member has fetched"}},
    {[](Facts f) { return has_order(f, Next::load); },
     {load_fetched_state, "load_fetched_state", "ends the fence, and continues from the leader's state"}},
    {[](Facts f) { return has_order(f, Next::resume); },
     {resume_own_state, "resume_own_state", "ends the fence, and continues from the member's own state"}},
    {[](Facts f) { return f.pending_break.exists() && !f.member.fence; },
     {enter_epoch, "enter_epoch", "archives the hashes and snapshots that a confirmed skip has replaced"}},

    {[](Facts f) { return !f.journal; },
     {recover_journal, "recover_journal", "verifies the journal, and truncates a torn tail"}},
    {[](Facts f) { return f.journal->has_gaps || !f.journal->has_start; },
     {repair, "repair", "fetches the missing batches or a snapshot from a peer; without peers, it fails"}},
    {[](Facts f) { return f.is_configured_as_member && !f.is_member; },
     {found_cluster, "found_cluster", "founds a cluster with the data of the standalone node"}},
    {[](Facts f) { return !f.is_configured_as_member && f.is_member; },
     {leave_cluster, "leave_cluster", "makes the only member a standalone node"}},

    {[](Facts f) { return f.member.fence && !may_retry_replay(f); },
     {stay_fenced, "stay_fenced", "stays fenced: it stores the log and votes, but does not execute"}},
    {halts,
     {halt, "halt", "replays up to the batch that crashes, and serves only stale queries until a skip"}},
    {[](Facts f) { return waits(f) && !f.journal->is_superseded; },
     {await_verdict, "await_verdict", "stores the log without a state, until a skip or a retry has committed"}},
    {may_retry_replay,
     {retry_replay, "retry_replay", "tries the failed replay again, and ends the fence if the hashes are equal"}},
    {[](Facts) { return true; },
     {serve, "serve", "replays the journal after the snapshot, and serves"}},
};
// clang-format on

}  // namespace

Result<StartFacts> read_start_facts(Disk& disk, const std::string& directory, const LastBuild::Id& build,
                                    std::optional<std::uint64_t> conditions) {
  const std::vector<std::string> names = disk.list(directory).value_or(std::vector<std::string>());
  StartFacts facts{.has_pending_install = std::ranges::count(names, install_name) != 0,
                   .member = LOCKSTEP_TRY(cluster::read_member_state(disk, directory))};

  if (!names.empty()) facts.crash_record = LOCKSTEP_TRY(CrashFile::read_current(disk, directory, conditions));

  // Recovery creates a missing hard state, and reports a damaged one.
  const HardState state = load_hard_state(disk, directory).value_or(HardState());
  facts.is_member = state.is_member();
  facts.is_last_build = state.last_build.id == build;
  facts.is_upgrading = state.activation_index > state.snapshot_index;
  facts.snapshot_batch = state.snapshot_index;
  facts.pending_break = cluster::find_pending_break(disk, directory, state);
  return facts;
}

StartPlan plan_start(const StartFacts& facts) {
  return std::ranges::find_if(start_table, [&](const Row& row) { return row.applies(facts); })->plan;
}

}  // namespace lockstep
