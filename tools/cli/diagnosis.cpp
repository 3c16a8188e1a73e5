// SPDX-License-Identifier: Apache-2.0
#include "tools/cli/diagnosis.hpp"

#include <fmt/format.h>

#include <algorithm>
#include <cerrno>
#include <cstdlib>
#include <map>
#include <optional>
#include <tuple>
#include <utility>

#include "base/text.hpp"
#include "journal/format/directory.hpp"
#include "journal/repair/inspect.hpp"
#include "journal/repair/skips.hpp"
#include "runtime/cluster/divergence/marker_files.hpp"
#include "runtime/crash/crash_record.hpp"
#include "tools/cli/output.hpp"

namespace lockstep {
namespace {

constexpr const char* no_risk = "nothing";
constexpr const char* skip_risk =
    "the effects of that invocation, if you skip it; the command asks before any acknowledged result can change";
constexpr const char* unfence_risk = "nothing without --confirm; the command first lists each result that may change";

std::string member_name(const ClusterRow& row) {
  return row.node == 0 ? "the node at " + row.admin : fmt::format("node {}", row.node);
}

class ClusterDiagnosis {
 public:
  ClusterDiagnosis(const ClusterReport& cluster, const std::vector<std::string>& admins)
      : cluster_(cluster), admins_(admins) {}

  std::vector<Fault> run() && {
    std::map<Condition, Rows> members;
    for (const ClusterRow& row : cluster_.rows)
      for (const Condition condition : conditions_of(row)) members[condition].push_back(&row);

    // A halted or fenced member does not lead, but that is no loss of the quorum.
    const bool has_other_cause = members.contains(Condition::fenced) || members.contains(Condition::halted);
    if (lacks_quorum(has_other_cause)) {
      add_quorum_loss(members[Condition::unreachable]);
      members.erase(Condition::unreachable);
    }
    if (!members.contains(Condition::fenced)) add_differing_states();
    for (const auto& [condition, rows] : members) add_condition(condition, rows);
    if (const ClusterRow* const source = most_advanced_member()) add_application_faults(source->status);
    return std::move(faults_);
  }

 private:
  using Rows = std::vector<const ClusterRow*>;

  [[nodiscard]] std::string command(std::string_view arguments) const { return admin_command(arguments, admins_); }

  [[nodiscard]] const ClusterRow* most_advanced_member() const {
    const auto progress = [this](const ClusterRow& row) {
      return std::tuple(!row.error, row.node == cluster_.leader, row.applied_batch);
    };
    const auto best = std::ranges::max_element(cluster_.rows, {}, progress);
    return best == cluster_.rows.end() || best->error ? nullptr : &*best;
  }

  /// A member that has lost batches does not vote until it has caught up.
  [[nodiscard]] bool lacks_quorum(bool has_other_cause) const {
    const auto follows_leader = [](const ClusterRow& row) {
      return !row.error && row.leader != 0 && row.not_ready.empty();
    };
    if (cluster_.voters == 0 || std::ranges::any_of(cluster_.rows, follows_leader)) return false;

    const auto is_absent = [&](const ClusterRow& row) {
      return row.error ? row.role == "voter" : row.has_lost_data && !has_other_cause;
    };
    return 2 * static_cast<std::size_t>(std::ranges::count_if(cluster_.rows, is_absent)) >= cluster_.voters;
  }

  void add_quorum_loss(const Rows& unreachable) {
    // Logs are compared as in an election (Raft, section 5.4.1). A former leader may have the longest log, although it
    // lacks what its successor has committed. Version 0.5.0 reports no term, so commit indexes may have to serve.
    const auto lacks_term = [](const ClusterRow& row) {
      return row.last_batch != 0 && row.status.cluster.last_term == 0;
    };
    const bool has_terms = std::ranges::none_of(cluster_.rows, lacks_term);
    const auto log_end = [&](const ClusterRow& row) {
      return std::tuple(!row.error, has_terms ? row.status.cluster.last_term : row.committed_batch, row.last_batch);
    };
    const ClusterRow& survivor = *std::ranges::max_element(cluster_.rows, {}, log_end);

    std::vector<std::string> missing;
    for (const ClusterRow* const row : unreachable)
      if (row->node != 0) missing.push_back(member_name(*row));
    faults_.push_back(
        {"no_quorum",
         fmt::format("the cluster has no quorum, because too few of its {} voters have their data and answer",
                     cluster_.voters),
         {fmt::format("start or reconnect {}; the cluster then resumes by itself",
                      missing.empty() ? "a member that has its data" : join(missing, " or ")),
          fmt::format("only if they are lost for good, stop all members, and run on the host of {}: {}",
                      member_name(survivor), next_command("recover force-reconfigure", survivor.status.data)),
          "after that, follow \"Quorum loss\" in the operations guide before you start it"},
         fmt::format("nothing if the members return; otherwise the acknowledged writes that {} lacks, whose log ends "
                     "at batch {}",
                     member_name(survivor), survivor.last_batch)});
  }

  void add_differing_states() {
    if (cluster_.roots.kind != HashVerdict::Kind::diverged) return;
    faults_.push_back({"diverged",
                       fmt::format("the members' states differ at batch {}, and no member is fenced yet",
                                   cluster_.roots.first_different_batch),
                       {"wait a few seconds until a member is fenced, and run this command again",
                        "to see which actors differ, run: " + command("cluster compare")},
                       "the state that clients saw, if you kill a member now"});
  }

  void add_condition(Condition condition, const Rows& rows) {
    if (condition == Condition::fenced) return add_fence(rows);
    if (condition == Condition::halted) return add_halt(rows);
    if (!needs_operator(condition)) return;

    for (const ClusterRow* const row : rows) {
      Fault fault = fault_of_member(condition, *row);
      fault.kind = reason_name(condition);
      faults_.push_back(std::move(fault));
    }
  }

  void add_fence(const Rows& rows) {
    const auto describe = [](const ClusterRow* row) {
      return fmt::format("{} is fenced: it {}", member_name(*row), row->status.fenced.value().reason);
    };
    const auto executes = [](const ClusterRow& row) { return !row.error && !row.fenced_at; };
    const std::string find_cause = fmt::format(
        "to find the cause, run your application with `replay bisect A B`; A and B are the directories "
        "bundle-* of two members, such as in {}",
        rows.front()->status.data);

    Fault fault{"fenced", join(rows, "; ", describe), {}, unfence_risk};
    if (std::ranges::any_of(cluster_.rows, executes)) {
      fault.remedies = {find_cause,
                        "fix it: repair the host, or install a new release and run: " + command("upgrade RELEASE"),
                        "bring the fenced members back: " + command("recover unfence")};
      fault.risk += "; do not kill a member that still serves, because it may have the only right state";
    } else {
      fault.remedies = {"let one member serve again: " + command("recover unfence"), find_cause};
    }
    faults_.push_back(std::move(fault));
  }

  void add_halt(const Rows& rows) {
    const NodeStatus& status = rows.front()->status;
    const NodeStatus::Halt& halt = status.halted.value();
    const auto name = [](const ClusterRow* row) { return member_name(*row); };
    faults_.push_back(
        {"halted",
         fmt::format("{} crashes the program, which has halted {}", halt.description, join(rows, " and ", name)),
         {"to continue without that invocation, run: " + command("recover skip " + halt.invocation),
          "or start the members with a build that fixes the handler; their logs have its backtrace",
          "or remove an outside cause, stop each halted member, and run on its directory: " +
              next_command("recover unfence", status.data)},
         skip_risk});
  }

  [[nodiscard]] std::vector<std::string> remedies_for_silence(const ClusterRow& row) const {
    const std::string program = shell_word(program_invocation_name);
    std::vector<std::string> remedies{
        "check that it runs, and that this host can reach its admin port",
        fmt::format("if it does not start, read its log, and run on its host: {} recover --data DIR", program)};
    if (most_advanced_member() == nullptr)
      remedies.emplace_back("to learn the state of the cluster, run this command with the address of another member");
    if (row.node != 0 && cluster_.leader != 0) {
      remedies.push_back("if its data is lost, start an empty node with a new ID and [cluster] join = true, and run: " +
                         command("cluster add ID HOST:PORT"));
      remedies.push_back("then remove the lost member: " + command(fmt::format("cluster remove {}", row.node)));
    }
    return remedies;
  }

  [[nodiscard]] Fault clock_fault(const ClusterRow& row) const {
    const std::int64_t offset_s = row.status.clock.offset_ms / 1000;
    Fault fault{"",
                fmt::format("the clock of {} is {} s {} cluster time", member_name(row), std::abs(offset_s),
                            offset_s < 0 ? "behind" : "ahead of"),
                {"correct the time service of its host"},
                no_risk};
    if (offset_s <= 0 || row.node != cluster_.leader) return fault;

    fault.remedies.push_back("if that clock is right, move cluster time forward: " + command("recover clock"));
    fault.risk = "cluster time never moves back, and the timers that become due fire at once";
    return fault;
  }

  [[nodiscard]] Fault fault_of_member(Condition condition, const ClusterRow& row) const {
    const std::string name = member_name(row);
    const NodeStatus& status = row.status;
    switch (condition) {
      case Condition::unreachable:
        return {"", fmt::format("{} does not answer: {}", name, row.error.value().message), remedies_for_silence(row),
                most_advanced_member() != nullptr ? "nothing, while a majority of the members keeps its data"
                                                  : "unknown, because no member has answered"};
      case Condition::failed:
        return {"",
                fmt::format("{} has failed: {}", name, status.failure.value_or("")),
                {"remove that cause, and start the node again"},
                no_risk};
      case Condition::disk_full:
        return {"",
                fmt::format("the disk of {} is full", name),
                {fmt::format("enlarge the disk of {}, or delete unrelated files; the node then resumes by itself",
                             status.data)},
                "nothing, unless you delete a journal segment or a snapshot"};
      case Condition::memory_full:
        return {"",
                fmt::format("the memory of {} is full, so the cluster rejects requests", name),
                {"raise its memory limit; if that needs a restart, restart one member at a time"},
                no_risk};
      case Condition::stalled:
        return {"",
                fmt::format("{} makes no progress: {}", name, row.not_ready),
                {"check the disk and the CPU of its host; if a handler is named, measure it with `replay profile`",
                 "if the stall lasts, restart the node"},
                no_risk};
      case Condition::not_a_member:
        return {"",
                fmt::format("{} is not a member of the cluster", name),
                {"if it is new, run: " + command(fmt::format("cluster add {} HOST:PORT", row.node)),
                 "if it was removed, stop it"},
                no_risk};
      case Condition::lost_writes:
        return {
            "",
            fmt::format("{} has resumed the cluster after a possible loss of writes", name),
            {"compare what your clients were told with the state, and then restart that node to clear the report"},
            fmt::format("the acknowledged writes that followed batch {} are already lost", row.resumed_after_batch)};
      case Condition::corrupt_journal:
        return {"",
                fmt::format("an old journal segment of {} is corrupt", name),
                {"start a new backup, and check the disk",
                 "to name the file, run: " + next_command("verify --files", status.data),
                 "replace that file from a copy, or let the node prune it"},
                "the history in that segment; the state is intact"};
      default:
        return clock_fault(row);
    }
  }

  void add_stuck_handler(const NodeStatus::StuckCall& stuck) {
    const std::string resolve = "recover resolve " + shell_word(stuck.id.value_or("ID"));
    const std::string name = stuck.id.value_or("an actor of " + stuck.actor_type);
    if (stuck.trap == "in_doubt")
      return faults_.push_back({"in_doubt",
                                fmt::format("the call {} is in doubt", name),
                                {fmt::format("if the other group has committed its {}, run: {}", stuck.request,
                                             command(resolve + " --abandon")),
                                 "if it has not, run: " + command(resolve + " --fail")},
                                "the wrong choice repeats or loses the effect of the call"});

    Fault fault{
        "stuck",
        fmt::format("{} is stuck: {}() keeps trapping with {}", name, stuck.handler, stuck.trap),
        {"remove the cause, or ship a release that fixes the handler; the leader's log has the `replay trace` command",
         "to run it again now: " + command(resolve + " --retry")},
        "nothing while it waits; giving up loses the work of that handler"};
    if (stuck.handler == "answered")
      fault.remedies.push_back("or let the caller compensate, although the callee has committed: " +
                               command(resolve + " --abandon"));
    fault.remedies.push_back("or give up: " + command(resolve + " --discard"));
    faults_.push_back(std::move(fault));
  }

  void add_application_faults(const NodeStatus& status) {
    constexpr std::size_t max_stuck = 5;
    const NodeStatus::StuckCalls stuck = status.stuck_calls.value_or(NodeStatus::StuckCalls{});
    for (std::size_t i = 0; i != std::min(stuck.first.size(), max_stuck); ++i) add_stuck_handler(stuck.first[i]);
    if (stuck.count > max_stuck)
      faults_.push_back({"stuck",
                         fmt::format("{} more handlers are stuck", stuck.count - max_stuck),
                         {"one fix may end them all; /status on the admin port lists the first 100"},
                         "nothing while they wait"});

    for (const std::string& group : status.stopped_links)
      faults_.push_back(
          {"stopped_link",
           fmt::format("the link to {} has stopped, because the groups disagree about their calls", group),
           {"run the relay's command, `cluster link`, with --resume; it lists those calls"},
           "nothing without --confirm; calls to that group wait"});
    for (const std::string& skip : status.skips)
      faults_.push_back({"skipped",
                         skip,
                         {"ship a build that fixes the handler; the members' logs have its backtrace"},
                         "the skipped invocations have had no effect, and do not run again"});
    for (const NodeStatus::Ban& ban : status.bans)
      faults_.push_back(
          {"banned",
           ban.description,
           {"remove the cause of the crash, and then wait, or run: " + command("recover unban " + ban.invocation)},
           "nothing; but another crash stops the cluster briefly, and doubles the ban"});
  }

  const ClusterReport& cluster_;
  const std::vector<std::string>& admins_;
  std::vector<Fault> faults_;
};

/// The record of a crash stays until the next start, even after a skip.
bool is_skipped(Disk& disk, const std::string& data, const InvocationId& id) {
  const auto skips = read_skips(disk, data);
  return skips && std::ranges::count(skips->all, id, &Skip::invocation) != 0;
}

Fault corrupt_journal_fault(const JournalInfo& journal, const std::string& data) {
  const auto is_tail = [](const Finding& finding) { return finding.tail == TailClass::ambiguous; };
  std::vector<Finding> serious = journal.findings;
  std::erase_if(serious, [](const Finding& finding) { return finding.tail == TailClass::torn; });
  const std::string description = join(serious.empty() ? journal.findings : serious, "; ",
                                       [](const Finding& finding) { return describe(finding); });
  if (journal.hard_state.is_member())
    return {"corrupt_journal",
            description,
            {"start or restart the member, which fetches what it lacks from its peers",
             "if it does not start, run: " + next_command("recover journal", data),
             "if that fails too, replace the member"},
            "nothing, while a majority of the members keeps its data"};

  Fault fault{"corrupt_journal",
              description,
              {"rebuild what the other files allow: " + next_command("recover journal", data)},
              "a restore loses the writes after the end of the backup"};
  if (std::ranges::any_of(journal.findings, is_tail)) {
    fault.remedies.push_back("or cut off the corrupt end: " + next_command("recover journal --accept-tail", data));
    fault.risk = "--accept-tail loses any acknowledged writes in that end; " + fault.risk;
  }
  fault.remedies.emplace_back("if batches are missing, create a new directory with `restore BACKUP --data DIR`");
  return fault;
}

}  // namespace

std::vector<Fault> diagnose(const ClusterReport& cluster, const std::vector<std::string>& admins) {
  return ClusterDiagnosis(cluster, admins).run();
}

Result<std::vector<Fault>> diagnose_directory(Disk& disk, const std::string& data) {
  if (const Result<void> found = require_journal(disk, data); !found)
    return fail(found.error().code, found.error().message +
                                        "; if the data is lost, replace a member, or restore a "
                                        "standalone node from its backup");

  std::vector<Fault> faults;
  const auto fence = cluster::read_fence(disk, data);
  if (!fence && fence.error().code != ErrorCode::incompatible) return std::unexpected(fence.error());
  if (!fence)
    faults.push_back({"not_a_member",
                      fence.error().message,
                      {"to use this host again, add it with a new ID and an empty directory"},
                      no_risk});
  if (fence && *fence)
    faults.push_back({"fenced",
                      "the member is fenced: it " + (*fence)->text(),
                      {"start it, and run: " + admin_command("recover", {"HOST:PORT"})},
                      no_risk});

  const Crash crash = LOCKSTEP_TRY(CrashFile::read(disk, data)).crash;
  if (crash.halts() && !is_skipped(disk, data, crash.invocation.id)) {
    const std::string id = crash.invocation.id.text();
    faults.push_back({"halted",
                      fmt::format("invocation {} crashes the program, which halts the node", id),
                      {"to continue without that invocation, run: " + next_command("recover skip " + id, data),
                       "or start a build that fixes the handler; the log has its backtrace",
                       "or remove an outside cause, and run: " + next_command("recover unfence", data)},
                      skip_risk});
  }

  const JournalInfo journal = LOCKSTEP_TRY(inspect_journal(disk, data, InspectDepth::state));
  if (!journal.valid()) faults.push_back(corrupt_journal_fault(journal, data));
  return faults;
}

}  // namespace lockstep
