// SPDX-License-Identifier: Apache-2.0
#include "tools/cli/skip_command.hpp"

#include <fmt/format.h>

#include <memory>
#include <nlohmann/json.hpp>

#include "base/clock.hpp"
#include "base/log.hpp"
#include "journal/disk/posix_disk.hpp"
#include "journal/format/directory.hpp"
#include "journal/repair/skips.hpp"
#include "runtime/executor/crash_markers.hpp"
#include "tools/cli/output.hpp"

namespace lockstep {
namespace {

struct SkipOptions {
  std::string data;
  std::uint64_t seq = 0;
  bool json = false;
};

/// Returns the sequence number of the message that repeatedly crashed the program, if any.
Result<std::optional<std::uint64_t>> find_poison_seq(Disk& disk, const std::string& directory) {
  LOCKSTEP_TRY(require_journal(disk, directory));
  const auto skips = LOCKSTEP_TRY(read_skips(disk, directory));
  const auto crash_markers = LOCKSTEP_TRY(CrashMarkers::inspect(disk, directory));
  const auto poison = crash_markers.poison(skips);
  return poison ? std::optional(poison->seq) : std::nullopt;
}

/// Appends a record to a stopped node's journal that excludes one message from execution.
ExitCode skip_command(const SkipOptions& options) {
  PosixDisk disk;
  const auto poison_seq = find_poison_seq(disk, options.data);
  if (!poison_seq) return report(poison_seq.error());
  std::vector<Finding> findings;
  const auto seq = append_skip(disk, options.data, options.seq, *poison_seq, SystemClock().real_ns(), {}, &findings);
  if (!seq) return report(seq.error());
  for (const Finding& finding : findings) log(LogLevel::warning, "journal", "{}", describe(finding));
  if (options.json) {
    print_json_line({{"schema", "lockstep.skip/1"},
                     {"data", options.data},
                     {"skipped_seq", options.seq},
                     {"skip_record_seq", *seq}});
    return ExitCode::equal;
  }
  fmt::print("{}: seq {} and all its effects will be skipped; the skip record is at seq {}\n", options.data,
             options.seq, *seq);
  return ExitCode::equal;
}

}  // namespace

void add_skip(cli::Command parent) {
  auto options = std::make_shared<SkipOptions>();
  cli::Command command = parent.add("skip", "Permanently skip a message that crashes the program",
                                    [options] { return skip_command(*options); });
  command.integer("SEQ", &options->seq, "Sequence number reported by the halted node", 1).required();
  command.text("--data", &options->data, "Data directory of the stopped node").required();
  command.json_flag(&options->json);
}

}  // namespace lockstep
