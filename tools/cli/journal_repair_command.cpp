// SPDX-License-Identifier: Apache-2.0
#include <fmt/format.h>

#include <algorithm>
#include <memory>
#include <nlohmann/json.hpp>

#include "journal/disk/posix_disk.hpp"
#include "journal/format/format.hpp"
#include "journal/format/hash_log.hpp"
#include "journal/repair/inspect.hpp"
#include "journal/repair/repair.hpp"
#include "tools/cli/journal_command.hpp"
#include "tools/cli/output.hpp"

namespace lockstep {
namespace {

struct JournalRepairOptions {
  std::string data;
  bool accept_tail = false;  ///< Allow truncating a corrupt end of the journal, which may lose acknowledged writes.
  bool json = false;
};

nlohmann::json gap_json(const Gap& gap) {
  return {{"segment", gap.segment_id},
          {"first_batch", gap.before.index + 1},
          {"last_batch", gap.last_index},
          {"end_known", gap.chain.has_value()},
          {"cause", gap.cause}};
}

struct Repaired {
  RepairReport report;
  std::vector<Finding> findings;  ///< Problems that remain after the repair.
  bool valid = false;
};

Result<Repaired> repair(const JournalRepairOptions& options) {
  PosixDisk disk;
  auto report = LOCKSTEP_TRY(repair_journal(disk, options.data, options.accept_tail));
  auto info = LOCKSTEP_TRY(inspect_journal(disk, options.data, InspectDepth::state));
  const bool valid = info.valid();
  return Repaired{std::move(report), std::move(info.findings), valid};
}

void print_json(const JournalRepairOptions& options, const Repaired& repaired) {
  nlohmann::json out{{"schema", "lockstep.journal.repair/1"}, {"data", options.data},
                     {"done", repaired.report.done},          {"valid", repaired.valid},
                     {"missing", nlohmann::json::array()},    {"remaining", nlohmann::json::array()}};
  for (const Gap& gap : repaired.report.left) out["missing"].push_back(gap_json(gap));
  for (const Finding& finding : repaired.findings) out["remaining"].push_back(describe(finding));
  print_json_line(out);
}

void print_text(const Repaired& repaired) {
  for (const std::string& done : repaired.report.done) fmt::print("{}\n", done);
  for (const Gap& gap : repaired.report.left) fmt::print("{}\n", describe(gap));
  if (repaired.report.left.empty())
    for (const Finding& finding : repaired.findings) fmt::print("{}\n", describe(finding));
  const bool ambiguous = std::ranges::any_of(
      repaired.findings, [](const Finding& finding) { return finding.tail == TailClass::ambiguous; });
  const bool only_roots = std::ranges::all_of(
      repaired.findings, [](const Finding& finding) { return finding.file.ends_with(hash_log_name); });
  if (repaired.valid) {
    fmt::print("{}\n", repaired.report.done.empty() ? "nothing to repair" : "repaired: the journal is valid");
  } else if (!repaired.report.left.empty()) {
    fmt::print(
        "NOT REPAIRED: batches are missing; start a cluster member to fetch them from peers, or restore a standalone "
        "node from a backup\n");
  } else if (only_roots) {
    fmt::print("NOT REPAIRED: only the hash log is affected; the journal is complete\n");
  } else {
    fmt::print(
        "NOT REPAIRED: {}\n",
        ambiguous ? "use --accept-tail to truncate the tail; this can discard acknowledged writes" : restore_advice);
  }
}

ExitCode journal_repair_command(const JournalRepairOptions& options) {
  const auto repaired = repair(options);
  if (!repaired) return report(repaired.error());
  if (options.json) {
    print_json(options, *repaired);
  } else {
    print_text(*repaired);
  }
  return repaired->valid ? ExitCode::success : ExitCode::corrupt;
}

}  // namespace

void add_journal_repair(cli::Command parent) {
  auto options = std::make_shared<JournalRepairOptions>();
  cli::Command command =
      parent.add("repair", "Rebuild corrupt journal metadata on a stopped node; originals are kept as *.bad",
                 [options] { return journal_repair_command(*options); });
  command.data_directory(&options->data, "Data directory");
  command.flag("--accept-tail", &options->accept_tail,
               "Truncate a corrupt journal tail. This can discard acknowledged writes");
  command.json_flag(&options->json);
}

}  // namespace lockstep
