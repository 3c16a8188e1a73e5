// SPDX-License-Identifier: Apache-2.0
#include "tools/cli/journal_command.hpp"

#include <fmt/format.h>

#include <memory>
#include <nlohmann/json.hpp>

#include "base/decimal.hpp"
#include "journal/disk/posix_disk.hpp"
#include "journal/repair/inspect.hpp"
#include "replay/history/data_directory.hpp"
#include "replay/record_printer.hpp"
#include "tools/cli/output.hpp"

namespace lockstep {
namespace {

struct JournalInspectOptions {
  std::string data;
  bool json = false;
};

nlohmann::json finding_json(const Finding& finding) {
  return {{"file", finding.file},   {"offset", finding.offset},       {"block", finding.block},
          {"batch", finding.index}, {"class", name_of(finding.tail)}, {"evidence", finding.evidence}};
}

nlohmann::json info_json(const JournalInfo& info, const std::string& data) {
  nlohmann::json out{{"schema", "lockstep.journal.info/1"},
                     {"data", data},
                     {"cluster", info.hard_state.cluster_id.hex()},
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

void print_findings(const JournalInfo& info) {
  for (const Finding& finding : info.findings) fmt::print("{}\n", describe(finding));
}

ExitCode journal_info_command(const JournalInspectOptions& options) {
  PosixDisk disk;
  const auto info = inspect_journal(disk, options.data, InspectDepth::blocks);
  if (!info) return report(info.error());
  if (options.json) {
    print_json_line(info_json(*info, options.data));
    return info->valid() ? ExitCode::equal : ExitCode::corrupt;
  }
  std::uint64_t bytes = 0;
  std::uint64_t preallocated_count = 0;
  for (const SegmentInfo& segment : info->segments) {
    bytes += segment.used_bytes;
    preallocated_count += segment.preallocated ? 1 : 0;
  }
  fmt::print("journal    {}   {} and {} preallocated, {:.2f} MiB used\n", options.data,
             pluralize(info->segments.size() - preallocated_count, "segment"), preallocated_count,
             static_cast<double>(bytes) / (1 << 20));
  fmt::print("cluster    {}   replica {}   incarnation {}\n", info->hard_state.cluster_id.hex(),
             info->hard_state.replica_id, info->hard_state.incarnation);
  fmt::print("range      batches {}..{}   seq {}..{}   last timestamp {}\n", with_separators(info->first_index),
             with_separators(info->last.index), with_separators(info->first_seq), with_separators(info->last.seq),
             info->last.index == 0 ? "none" : time_text(info->last.time_ns));
  fmt::print("chain      {}\n", info->last.chain.short_hex());
  print_findings(*info);
  return info->valid() ? ExitCode::equal : ExitCode::corrupt;
}

ExitCode journal_range_command(const JournalInspectOptions& options) {
  PosixDisk disk;
  const auto directory = DataDirectory::open(disk, options.data);
  if (!directory) return report(directory.error());
  if (options.json) {
    print_json_line({{"schema", "lockstep.journal.range/1"},
                     {"first", directory->first()},
                     {"snapshots", directory->snapshots()},
                     {"last", directory->last()}});
  } else {
    fmt::print("start     {}\n", directory->first().text());
    for (const Position& snapshot : directory->snapshots()) fmt::print("snapshot  {}\n", snapshot.text());
    fmt::print("end       {}\n", directory->last().text());
  }
  return directory->corruption() ? report(*directory->corruption()) : ExitCode::equal;
}

ExitCode journal_verify_command(const JournalInspectOptions& options) {
  PosixDisk disk;
  const auto info = inspect_journal(disk, options.data, InspectDepth::state);
  if (!info) return report(info.error());
  if (options.json) {
    print_json_line(info_json(*info, options.data));
  } else {
    std::uint64_t batches = 0;
    std::uint64_t records = 0;
    for (const SegmentInfo& segment : info->segments) {
      batches += segment.batches;
      records += segment.records;
    }
    fmt::print("{}, {}, {} read\n", pluralize(info->segments.size(), "segment"), pluralize(batches, "batch"),
               pluralize(records, "record"));
    print_findings(*info);
    fmt::print("{}\n", !info->valid() ? "CORRUPT" : info->findings.empty() ? "ok" : "ok, with notes");
  }
  return info->valid() ? ExitCode::equal : ExitCode::corrupt;
}

}  // namespace

void add_journal(cli::Command parent, const Application* application) {
  cli::Command group = parent.add("journal", "Inspect, copy or repair a journal");
  auto options = std::make_shared<JournalInspectOptions>();
  const auto add = [&](const char* name, const char* help, ExitCode (*handler)(const JournalInspectOptions&)) {
    cli::Command command = group.add(name, help, [options, handler] { return handler(*options); });
    command.data_directory(&options->data, "Data directory");
    command.json_flag(&options->json);
  };
  add("info", "Show segments, batch ranges and the state of the tail", journal_info_command);
  add("range", "Show the first and last position that a replay can reach, and the snapshots", journal_range_command);
  add("verify", "Verify checksums, the hash chain, sequence numbers and timestamps", journal_verify_command);
  add_journal_readers(group);
  add_journal_cut(group, application);
  add_journal_repair(group);
}

}  // namespace lockstep
