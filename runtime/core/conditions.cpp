// SPDX-License-Identifier: Apache-2.0
#include "runtime/core/conditions.hpp"

#include <algorithm>
#include <utility>

namespace lockstep {
namespace {

constexpr std::uint8_t operator_checks = strict_check | recover_check;
constexpr std::uint8_t service_checks = ready_check | quorum_check | strict_check;

constexpr std::string_view restart_after_remedy = "remove the cause that its log names, and restart the node";

constexpr ConditionRow condition_rows[] = {
    // These need an operator.
    {.condition = Condition::unreachable,
     .name = "unreachable",
     .raised_by = "The admin port is silent",
     .cleared_by = "An answer",
     .failed_checks = operator_checks,
     .alert = "LockstepDown",
     .remedies = {"check that it runs, and that this host can reach its admin port",
                  "if it does not start, read its log, and run on its host: $ recover --data DIR"},
     .risk = "nothing, while a majority of the members keeps its data"},
    {.condition = Condition::files_gone,
     .name = "files_gone",
     .raised_by = "The journal was deleted, replaced or unmounted",
     .cleared_by = "Replacement",
     .failed_checks = service_checks | recover_check,
     .alert = "LockstepFilesGone",
     .client_error = "the node's data directory is gone, so it acknowledges nothing; an operator must save its state",
     .remedies = {"do not stop the node; save its state on its host: $ cluster snapshot --admin {admin} --to "
                  "{rescue}"},
     .risk = "all acknowledged writes that no other node has, if this one stops before its state is saved"},
    {.condition = Condition::failed,
     .name = "failed",
     .raised_by = "A write has failed",
     .cleared_by = "Restart",
     .failed_checks = live_check | service_checks | recover_check,
     .alert = "LockstepNotReady",
     .client_error = "the node has failed, and is stopping",
     .remedies = {"remove that cause, and start the node again"}},
    {.condition = Condition::hung,
     .name = "hung",
     .raised_by = "A stall has lasted 15 s",
     .cleared_by = "Progress",
     .failed_checks = live_check | service_checks | recover_check,
     .alert = "LockstepNotReady",
     .remedies = {"restart the node"}},
    {.condition = Condition::fenced,
     .name = "fenced",
     .raised_by = "The hashes differ",
     .cleared_by = "`recover unfence`",
     .failed_checks = ready_check | operator_checks,
     .alert = "LockstepDiverged",
     .client_error = "this member is fenced, because its state has diverged; operator action is required",
     .risk = "nothing without --confirm; the command first lists each result that may change",
     .prerequisite = Prerequisite::all_members},
    {.condition = Condition::halted,
     .name = "halted",
     .raised_by = "A handler has crashed twice",
     .cleared_by = "A skip or a fix",
     .failed_checks = ready_check | operator_checks,
     .alert = "LockstepHalted",
     .client_error =
         "the node has halted because the next message in its journal crashes it; operator action is required",
     .risk = "the effects of what a skip covers; the command asks before any acknowledged result can "
             "change",
     .prerequisite = Prerequisite::all_members},
    {.condition = Condition::disk_full,
     .name = "disk_full",
     .raised_by = "No segment fits",
     .cleared_by = "Space",
     .failed_checks = service_checks | recover_check,
     .alert = "LockstepDiskFull",
     .client_error = "the node's disk is full, and an operator must free space",
     .remedies = {"enlarge the disk of {data}, or delete unrelated files; the node then resumes by itself"},
     .risk = "nothing, unless you delete a journal segment or a snapshot"},
    {.condition = Condition::memory_full,
     .name = "memory_full",
     .raised_by = "The write limit is reached",
     .cleared_by = "Memory",
     .failed_checks = operator_checks,
     .alert = "LockstepMemoryFull",
     .client_error = "a node's memory is full, and an operator must raise its limit",
     .remedies = {"raise its memory limit; if that needs a restart, restart one member at a time"}},
    {.condition = Condition::stalled,
     .name = "stalled",
     .raised_by = "The disk or a thread has made no progress for 2 s",
     .cleared_by = "Progress",
     .failed_checks = service_checks | recover_check,
     .alert = "LockstepNotReady",
     .client_error = "this node has stalled; an operator must check its disk and CPU",
     .remedies = {"check the disk and the CPU of its host; if a handler is named, measure it with `replay profile`",
                  "if the stall lasts, restart the node"}},
    {.condition = Condition::not_a_member,
     .name = "not_a_member",
     .raised_by = "The membership omits the node",
     .cleared_by = "`cluster add`",
     .failed_checks = service_checks | recover_check,
     .alert = "LockstepNotReady",
     .client_error = "this node is not a member of the cluster",
     .remedies = {"if it is new, run: $ cluster add {node} HOST:PORT", "if it was removed, stop it",
                  "if its directory was erased, start it with a new ID, add that, and then remove the old ID"},
     .prerequisite = Prerequisite::leader},
    {.condition = Condition::lost_writes,
     .name = "lost_writes",
     .raised_by = "The cluster may have lost acknowledged writes",
     .cleared_by = "Restart",
     .failed_checks = operator_checks,
     .alert = "LockstepDataLost",
     .remedies = {"a member that has exited may still have them; on its host, run: $ recover --data DIR",
                  "compare what your clients were told with the state, and then restart that node to clear the report"},
     .risk = "any such writes, unless a stopped member has them"},
    {.condition = Condition::corrupt_journal,
     .name = "corrupt_journal",
     .raised_by = "A segment is corrupt, unreadable or deleted",
     .cleared_by = "Repair, or pruning",
     .failed_checks = operator_checks,
     .alert = "LockstepJournalCorrupt",
     .remedies =
         {"before any restart, save the state: $ cluster snapshot --admin {admin}",
          "start a new backup, and check the disk; to name the file, run: $ verify --files --data {data}",
          "unless it is the newest, replace that file from a copy and restart the node; or let the node prune it",
          "a member repairs a corrupt file by itself once another member leads, and a deleted one when it restarts"},
     .risk = "the history in that segment; the state is intact, and is safe once a later snapshot exists",
     .prerequisite = Prerequisite::leader},
    {.condition = Condition::wrong_clock,
     .name = "wrong_clock",
     .raised_by = "The clock is off by 5 s",
     .cleared_by = "Agreement",
     .failed_checks = operator_checks,
     .alert = "LockstepClockWrong",
     .remedies = {"correct the time service of its host"}},
    {.condition = Condition::hash_log_failed,
     .name = "hash_log_failed",
     .raised_by = "The hash log is unwritable",
     .cleared_by = "Restart",
     .failed_checks = operator_checks,
     .alert = "LockstepNeedsOperator",
     .remedies = {restart_after_remedy},
     .risk = "the next start cannot check the results since then"},
    {.condition = Condition::log_failed,
     .name = "log_failed",
     .raised_by = "A log file is unwritable",
     .cleared_by = "Restart",
     .failed_checks = operator_checks,
     .alert = "LockstepActorLogFailed",
     .remedies = {restart_after_remedy},
     .risk = "the lines of that log"},
    {.condition = Condition::snapshot_failed,
     .name = "snapshot_failed",
     .raised_by = "The last snapshot has failed, or is corrupt",
     .cleared_by = "A snapshot",
     .failed_checks = operator_checks,
     .alert = "LockstepSnapshotsAbandoned",
     .remedies = {"remove the cause that its log names, and run: $ cluster snapshot --admin {admin}"},
     .risk = "nothing yet; but the journal is not pruned, and a restart is slower or may find no valid snapshot",
     .prerequisite = Prerequisite::leader},
    {.condition = Condition::stale_credentials,
     .name = "stale_credentials",
     .raised_by = "A credential or certificate is invalid",
     .cleared_by = "A reload",
     .failed_checks = operator_checks,
     .alert = "LockstepCredentialsStale",
     .remedies = {"renew the certificate, or correct the file or URL that its log names; the node loads it by itself"},
     .risk = "a revoked client keeps its access, and an expired certificate fails each new connection"},
    {.condition = Condition::suspended_query,
     .name = "suspended_query",
     .raised_by = "A query leaks or corrupts memory",
     .cleared_by = "Restart",
     .failed_checks = operator_checks,
     .alert = "LockstepNeedsOperator",
     .remedies = {"restart the node with a build that fixes the query handler; its log has the backtrace"}},

    // These end by themselves.
    {.condition = Condition::corrupt_memory,
     .name = "corrupt_memory",
     .raised_by = "The state fails its checksum",
     .cleared_by = "Rebuild",
     .state = MemberState::catching_up,
     .failed_checks = service_checks,
     .alert = "LockstepStateCorrupt",
     .client_error = "this node's memory is corrupt, so it is rebuilding its state; try again shortly"},
    {.condition = Condition::stopping,
     .name = "stopping",
     .raised_by = "The node stops or reopens",
     .cleared_by = "Start",
     .state = MemberState::catching_up,
     .failed_checks = service_checks,
     .alert = "LockstepNotReady",
     .client_error = "the node is shutting down"},
    {.condition = Condition::awaiting_verdict,
     .name = "awaiting_verdict",
     .raised_by = "A handler has crashed",
     .cleared_by = "A committed skip or retry",
     .state = MemberState::catching_up,
     .failed_checks = ready_check | strict_check,
     .alert = "LockstepNotReady"},
    {.condition = Condition::replaying,
     .name = "replaying",
     .raised_by = "The node starts",
     .cleared_by = "Its replay",
     .state = MemberState::catching_up,
     .failed_checks = service_checks,
     .alert = "LockstepNotReady"},
    {.condition = Condition::repairing,
     .name = "repairing",
     .raised_by = "A member fetches its corrupt batches",
     .cleared_by = "Repair",
     .state = MemberState::catching_up,
     .failed_checks = service_checks,
     .alert = "LockstepRepairing"},
    {.condition = Condition::recovering,
     .name = "recovering",
     .raised_by = "The log may be incomplete",
     .cleared_by = "Catching up",
     .state = MemberState::catching_up,
     .failed_checks = service_checks,
     .alert = "LockstepRecovering",
     .client_error = "this member's log may be incomplete, so it waits for a leader or for all other members"},
    {.condition = Condition::fetching_snapshot,
     .name = "fetching_snapshot",
     .raised_by = "A peer sends a snapshot",
     .cleared_by = "Its install",
     .state = MemberState::catching_up,
     .failed_checks = service_checks,
     .alert = "LockstepNotReady"},
    {.condition = Condition::no_leader,
     .name = "no_leader",
     .raised_by = "No quorum has confirmed a leader for two election timeouts",
     .cleared_by = "Election",
     .state = MemberState::catching_up,
     .failed_checks = service_checks,
     .alert = "LockstepNotReady",
     .client_error = "this node does not know of a leader that accepts requests; try again shortly; if that lasts, a "
                     "quorum of the members is down, cut off, halted or fenced"},
    {.condition = Condition::behind,
     .name = "behind",
     .raised_by = "The leader has not seen the member store what committed 2 s ago",
     .cleared_by = "Catching up",
     .state = MemberState::catching_up,
     .failed_checks = service_checks,
     .alert = "LockstepNotReady",
     .client_error = "this member is not keeping up with the cluster; use another member"},

    // With these, the node serves.
    {.condition = Condition::untracked_write,
     .name = "untracked_write",
     .raised_by = "A replay corrupts the state too",
     .cleared_by = "A fix",
     .state = MemberState::serving,
     .failed_checks = operator_checks,
     .alert = "LockstepStateCorrupt",
     .remedies = {"to find the handler, run your application with `verify --checked --data {data}`",
                  "install a release that fixes it, and run: $ upgrade RELEASE"},
     .risk = "a trap does not undo such a write, and a flipped bit in an actor of that type can go unnoticed",
     .prerequisite = Prerequisite::all_members},
    {.condition = Condition::stopped_link,
     .name = "stopped_link",
     .raised_by = "Two groups disagree",
     .cleared_by = "`cluster link --resume`",
     .state = MemberState::serving,
     .failed_checks = operator_checks,
     .alert = "LockstepNeedsOperator",
     .remedies = {"run the relay's command, `cluster link`, with --resume; it lists those calls"},
     .risk = "nothing without --confirm; calls to that group wait",
     .prerequisite = Prerequisite::leader,
     .is_replicated = true},
    {.condition = Condition::stuck,
     .name = "stuck",
     .raised_by = "An outcome, timer or `upgraded()` traps",
     .cleared_by = "Success, or `recover resolve`",
     .state = MemberState::serving,
     .failed_checks = operator_checks,
     .alert = "LockstepCallsStuck",
     .risk = "nothing while it waits; giving up loses the work of that handler",
     .prerequisite = Prerequisite::leader,
     .is_replicated = true},
    {.condition = Condition::lost_messages,
     .name = "lost_messages",
     .raised_by = "A `send` has trapped or was dropped",
     .cleared_by = "`recover dismiss`",
     .state = MemberState::serving,
     .failed_checks = operator_checks,
     .alert = "LockstepMessagesLost",
     .risk = "the work of those messages is not done, and they do not run again",
     .prerequisite = Prerequisite::leader,
     .is_replicated = true},
    {.condition = Condition::wide_ban,
     .name = "wide_ban",
     .raised_by = "A ban covers all users or all actors",
     .cleared_by = "A new build, or time",
     .state = MemberState::serving,
     .failed_checks = operator_checks,
     .alert = "LockstepHalted",
     .remedies = {"ship a build that fixes the handler; the members' logs have its backtrace"},
     .risk = "nothing; but harmless requests and calls fail meanwhile"},
    {.condition = Condition::skipped,
     .name = "skipped",
     .raised_by = "A crash was skipped",
     .cleared_by = "A new build, or a day",
     .state = MemberState::serving,
     .failed_checks = recover_check,
     .alert = "LockstepCrashSkipped",
     .remedies = {"ship a build that fixes the handler; the members' logs have its backtrace"},
     .risk = "the skipped invocations have had no effect, and do not run again",
     .prerequisite = Prerequisite::all_members,
     .is_replicated = true},
    {.condition = Condition::banned,
     .name = "banned",
     .raised_by = "A request is banned",
     .cleared_by = "Time, or `recover unban`",
     .state = MemberState::serving,
     .failed_checks = recover_check,
     .risk = "nothing; but if the cause remains, the ban returns and lasts twice as long",
     .prerequisite = Prerequisite::leader,
     .is_replicated = true},
    {.condition = Condition::memory_fault,
     .name = "memory_fault",
     .raised_by = "The node has rebuilt corrupt memory",
     .cleared_by = "Restart",
     .state = MemberState::serving,
     .alert = "LockstepStateCorrupt",
     .remedies =
         {"test the host's memory; if its peers have had that fault too, fix the query that writes to its actor",
          "queries of the actor that its log names may have got wrong values before the fault was found",
          "then restart the node"}},
    {.condition = Condition::replay_differs,
     .name = "replay_differs",
     .raised_by = "The start needed a saved state",
     .cleared_by = "Upgrade",
     .state = MemberState::serving,
     .failed_checks = recover_check,
     .alert = "LockstepNeedsOperator",
     .remedies = {"find the cause as its log says, and upgrade to the fix"},
     .risk = "results that clients saw, if the node crashes"},
    {.condition = Condition::save_failed,
     .name = "save_failed",
     .raised_by = "A hosted object's `save()` has failed",
     .cleared_by = "Restart",
     .state = MemberState::serving,
     .failed_checks = recover_check,
     .alert = "LockstepNeedsOperator",
     .remedies = {"remove the cause that the log names; an upgrade needs that too", "then restart the node"},
     .risk = "nothing yet; but the object's changes fill its arena"},
    {.condition = Condition::disconnected,
     .name = "disconnected",
     .raised_by = "A peer is not connected",
     .cleared_by = "Connection",
     .state = MemberState::serving,
     .alert = "LockstepPeerDisconnected",
     .remedies = {"check the network and both logs, which name a wrong key or setting"}},
    {.condition = Condition::learner,
     .name = "learner",
     .raised_by = "The member has no vote",
     .cleared_by = "`cluster add`",
     .state = MemberState::serving,
     .failed_checks = quorum_check,
     .remedies = {"to make it a voter, run: $ cluster add {node}"}},
};

constexpr bool is_consistent(const ConditionRow& row) {
  const bool is_in_place = &row == &condition_rows[std::to_underlying(row.condition)];
  const bool is_sorted = &row == condition_rows || (&row - 1)->state <= row.state;
  const bool needs_operator = row.state == MemberState::needs_operator;
  return is_in_place && is_sorted && (!needs_operator || row.fails(recover_check)) &&
         (!row.fails(live_check) || row.fails(ready_check)) && (!row.fails(ready_check) || row.fails(strict_check)) &&
         (!row.fails(strict_check) || !row.alert.empty());
}

static_assert(std::size(condition_rows) == std::to_underlying(Condition::learner) + 1);
static_assert(std::ranges::all_of(condition_rows, is_consistent));

}  // namespace

std::span<const ConditionRow> condition_table() {
  return condition_rows;
}

const ConditionRow& row_of(Condition condition) {
  return condition_rows[std::to_underlying(condition)];
}

std::optional<Condition> find_condition(std::string_view name) {
  const auto* const row = std::ranges::find(condition_rows, name, &ConditionRow::name);
  return row == std::end(condition_rows) ? std::nullopt : std::optional(row->condition);
}

std::string_view state_name(MemberState state) {
  constexpr std::string_view names[] = {"needs_operator", "catching_up", "serving"};
  return names[std::to_underlying(state)];
}

void Symptoms::add(Condition condition, std::string detail) {
  if (has(condition)) return;

  const auto place = std::ranges::lower_bound(symptoms_, condition, {}, &Symptom::condition);
  symptoms_.insert(place, {condition, std::move(detail)});
}

void Symptoms::remove(Condition condition) {
  std::erase_if(symptoms_, [&](const Symptom& symptom) { return symptom.condition == condition; });
}

const Symptom* Symptoms::find(Condition condition) const {
  const auto found = std::ranges::find(symptoms_, condition, &Symptom::condition);
  return found == symptoms_.end() ? nullptr : &*found;
}

const Symptom* Symptoms::first_failing(Check check) const {
  const auto fails = [&](const Symptom& symptom) { return row_of(symptom.condition).fails(check); };
  const auto found = std::ranges::find_if(symptoms_, fails);
  return found == symptoms_.end() ? nullptr : &*found;
}

std::string Symptoms::why_failing(Check check) const {
  const Symptom* const symptom = first_failing(check);
  return symptom != nullptr ? symptom->detail : std::string();
}

MemberState Symptoms::state() const {
  return symptoms_.empty() ? MemberState::serving : row_of(symptoms_.front().condition).state;
}

}  // namespace lockstep
