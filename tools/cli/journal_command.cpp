// SPDX-License-Identifier: Apache-2.0
#include "tools/cli/journal_command.hpp"

#include <fmt/format.h>

#include <algorithm>
#include <memory>
#include <nlohmann/json.hpp>
#include <optional>

#include "base/decimal.hpp"
#include "journal/disk/posix_disk.hpp"
#include "journal/format/directory.hpp"
#include "journal/repair/inspect.hpp"
#include "journal/snapshot/snapshots.hpp"
#include "replay/history/data_directory.hpp"
#include "replay/record_printer.hpp"
#include "tools/cli/output.hpp"
#include "tools/cli/progress.hpp"

namespace lockstep {
namespace {

struct JournalInspectOptions {
  std::string data;
  bool quick = false;
  bool json = false;
};

struct InspectedSnapshot {
  std::string path;
  std::optional<SnapshotHeader> header = {};
  std::optional<Error> error = {};
};

enum class SnapshotCheck { header, contents };

InspectedSnapshot inspect_snapshot(Disk& disk, const std::string& path, SnapshotCheck check) {
  auto reader = SnapshotReader::open(disk, path);
  if (!reader) return {.path = path, .error = reader.error()};
  InspectedSnapshot snapshot{.path = path, .header = reader->header()};
  if (check == SnapshotCheck::header) return snapshot;
  Progress progress("verifying", "bytes", snapshot.header->image_bytes);
  SnapshotVerifier verifier(std::move(*reader));
  for (bool done = false; !done && !snapshot.error; progress.update(verifier.read_bytes())) {
    const auto step = verifier.step();
    if (step) done = *step;
    if (!step) snapshot.error = step.error();
  }
  return snapshot;
}

/// Returns the snapshots of a data directory, newest first. Omits those that a running node deletes meanwhile.
Result<std::vector<InspectedSnapshot>> inspect_snapshots(Disk& disk, const std::string& data, SnapshotCheck check) {
  const auto indexes = LOCKSTEP_TRY(list_snapshots(disk, data));
  std::vector<InspectedSnapshot> snapshots;
  for (const std::uint64_t index : indexes) {
    InspectedSnapshot snapshot = inspect_snapshot(disk, data + "/" + snapshot_name(index), check);
    if (snapshot.error && std::ranges::count(list_snapshots(disk, data).value_or(indexes), index) == 0) continue;
    snapshots.push_back(std::move(snapshot));
  }
  return snapshots;
}

nlohmann::json snapshot_json(const InspectedSnapshot& snapshot) {
  nlohmann::json out{{"file", snapshot.path}};
  if (const auto& header = snapshot.header)
    out.update({{"batch", header->index},
                {"seq", header->seq},
                {"time_ns", header->time_ns},
                {"bytes", header->total_bytes},
                {"shards", header->shard_count},
                {"arenas", header->arena_count},
                {"root", header->root.hex()},
                {"effects", header->effects.hex()},
                {"chain", header->chain.hex()}});
  if (snapshot.error) out["error"] = snapshot.error->message;
  return out;
}

void print_snapshot(const InspectedSnapshot& snapshot) {
  if (snapshot.error) return fmt::print("snapshot   {}\n", snapshot.error->message);
  const SnapshotHeader& header = *snapshot.header;
  fmt::print("snapshot   batch {}   seq {}   root {}   chain {}   {}   {} bytes\n", with_separators(header.index),
             with_separators(header.seq), header.root.short_hex(), header.chain.short_hex(),
             pluralize(header.arena_count, "arena"), with_separators(header.total_bytes));
}

/// What `journal info` or `journal verify` has read.
struct JournalReport {
  std::optional<JournalInfo> journal = {};
  std::optional<DataDirectory> directory = {};
  std::vector<InspectedSnapshot> snapshots = {};

  [[nodiscard]] ExitCode exit_code() const {
    if (journal && !journal->valid()) return ExitCode::corrupt;
    for (const InspectedSnapshot& snapshot : snapshots)
      if (snapshot.error) return exit_code_of(snapshot.error->code);
    return ExitCode::success;
  }
};

nlohmann::json finding_json(const Finding& finding) {
  return {{"file", finding.file},   {"offset", finding.offset},       {"block", finding.block},
          {"batch", finding.index}, {"class", name_of(finding.tail)}, {"evidence", finding.evidence}};
}

nlohmann::json info_json(const JournalInfo& info) {
  nlohmann::json out{{"cluster", info.hard_state.cluster_id.hex()},
                     {"replica", info.hard_state.replica_id},
                     {"incarnation", info.hard_state.incarnation},
                     {"first_batch", info.first_index},
                     {"first_seq", info.first_seq},
                     {"last_batch", info.last.index},
                     {"last_seq", info.last.seq},
                     {"last_time_ns", info.last.time_ns},
                     {"chain", info.last.chain.hex()},
                     {"valid", info.valid()},
                     {"segments", nlohmann::json::array()},
                     {"findings", nlohmann::json::array()}};
  for (const SegmentInfo& segment : info.segments)
    out["segments"].push_back({{"file", segment.file},
                               {"bytes", segment.file_bytes},
                               {"used_bytes", segment.used_bytes},
                               {"batches", segment.batches},
                               {"first_batch", segment.first_index},
                               {"last_batch", segment.last_index},
                               {"records", segment.records},
                               {"sealed", segment.sealed},
                               {"preallocated", segment.preallocated}});
  for (const Finding& finding : info.findings) out["findings"].push_back(finding_json(finding));
  return out;
}

void print_report_as_json(const JournalReport& found, const std::string& data) {
  nlohmann::json out{{"schema", "lockstep.journal.info/1"}, {"data", data}, {"snapshots", nlohmann::json::array()}};
  if (found.journal) out.update(info_json(*found.journal));
  if (const auto& directory = found.directory)
    out["positions"] = {
        {"first", directory->first()}, {"snapshots", directory->snapshots()}, {"last", directory->last()}};
  for (const InspectedSnapshot& snapshot : found.snapshots) out["snapshots"].push_back(snapshot_json(snapshot));
  print_json_line(out);
}

void print_snapshots_and_findings(const JournalReport& found) {
  for (const InspectedSnapshot& snapshot : found.snapshots) print_snapshot(snapshot);
  if (!found.journal) return;
  for (const Finding& finding : found.journal->findings) fmt::print("{}\n", describe(finding));
}

void print_journal_summary(const JournalInfo& info, const std::string& data) {
  std::uint64_t bytes = 0;
  std::uint64_t preallocated_count = 0;
  for (const SegmentInfo& segment : info.segments) {
    bytes += segment.used_bytes;
    preallocated_count += segment.preallocated ? 1 : 0;
  }
  fmt::print("journal    {}   {} and {} preallocated, {:.2f} MiB used\n", data,
             pluralize(info.segments.size() - preallocated_count, "segment"), preallocated_count,
             static_cast<double>(bytes) / (1 << 20));
  fmt::print("cluster    {}   replica {}   incarnation {}\n", info.hard_state.cluster_id.hex(),
             info.hard_state.replica_id, info.hard_state.incarnation);
  fmt::print("range      batches {}..{}   seq {}..{}   last timestamp {}\n", with_separators(info.first_index),
             with_separators(info.last.index), with_separators(info.first_seq), with_separators(info.last.seq),
             info.last.index == 0 ? "none" : time_text(info.last.time_ns));
  fmt::print("chain      {}\n", info.last.chain.short_hex());
}

Result<ExitCode> journal_info_command(const JournalInspectOptions& options) {
  PosixDisk disk;
  JournalReport found;
  if (!options.quick) found.journal = LOCKSTEP_TRY(inspect_journal(disk, options.data, InspectDepth::blocks));
  // A journal that is too corrupt to replay still has findings to show.
  auto directory = DataDirectory::open(disk, options.data);
  if (directory || options.quick) found.directory = LOCKSTEP_TRY(std::move(directory));
  found.snapshots = LOCKSTEP_TRY(inspect_snapshots(disk, options.data, SnapshotCheck::header));
  if (options.json) {
    print_report_as_json(found, options.data);
  } else {
    if (found.journal) print_journal_summary(*found.journal, options.data);
    if (found.directory)
      fmt::print("replay     from {} to {}\n", found.directory->first().text(), found.directory->last().text());
    print_snapshots_and_findings(found);
  }
  if (options.quick && found.directory->corruption()) return std::unexpected(*found.directory->corruption());
  return found.exit_code();
}

void print_verification(const JournalReport& found) {
  if (found.journal) {
    std::uint64_t batches = 0;
    std::uint64_t records = 0;
    for (const SegmentInfo& segment : found.journal->segments) {
      batches += segment.batches;
      records += segment.records;
    }
    fmt::print("{}, {}, {} read\n", pluralize(found.journal->segments.size(), "segment"), pluralize(batches, "batch"),
               pluralize(records, "record"));
  }
  print_snapshots_and_findings(found);
  if (found.exit_code() != ExitCode::success)
    return fmt::print("{}\n", found.exit_code() == ExitCode::corrupt ? "CORRUPT" : "NOT VERIFIED");
  fmt::print("{}\n", found.journal && !found.journal->findings.empty() ? "ok, with notes" : "ok");
}

Result<ExitCode> journal_verify_command(const JournalInspectOptions& options) {
  PosixDisk disk;
  JournalReport found;
  if (options.data.ends_with(".snp")) {
    found.snapshots = {inspect_snapshot(disk, options.data, SnapshotCheck::contents)};
  } else {
    found.journal = LOCKSTEP_TRY(inspect_journal(disk, options.data, InspectDepth::state));
    found.snapshots = LOCKSTEP_TRY(inspect_snapshots(disk, options.data, SnapshotCheck::contents));
  }
  options.json ? print_report_as_json(found, options.data) : print_verification(found);
  return found.exit_code();
}

}  // namespace

void add_journal(cli::Command parent, const Application* application) {
  cli::Command group = parent.add("journal", "Inspect, copy or repair a journal and its snapshots");
  auto options = std::make_shared<JournalInspectOptions>();
  cli::Command info = group.add("info", "Show segments, batch ranges, snapshots and the state of the tail",
                                [options] { return conclude(journal_info_command(*options)); });
  info.data_directory(&options->data, "Data directory");
  info.flag("--quick", &options->quick, "Show only the snapshots and the range that a replay can reach");
  info.json_flag(&options->json);
  cli::Command verify = group.add("verify", "Verify checksums, the hash chain, records and snapshots",
                                  [options] { return conclude(journal_verify_command(*options)); });
  verify.data_directory(&options->data, "Data directory, or one snapshot file (*.snp)");
  verify.json_flag(&options->json);
  add_journal_dump(group);
  add_journal_cut(group, application);
  add_journal_repair(group);
}

}  // namespace lockstep
