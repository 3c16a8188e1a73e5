// SPDX-License-Identifier: Apache-2.0
#include "runtime/cluster/divergence/marker_files.hpp"

#include <fmt/format.h>

#include <algorithm>
#include <span>

#include "base/log.hpp"
#include "base/text.hpp"
#include "journal/disk/disk.hpp"

namespace lockstep::cluster {
namespace {

constexpr std::string_view fenced_at = "fenced at batch ";
constexpr std::string_view undecided_at = "undecided at batch ";
constexpr std::size_t first_lines_bytes = 4096;

/// Returns the text after `label`, up to the next comma or semicolon.
std::string_view field(std::string_view line, std::string_view label) {
  const std::size_t found = line.find(label);
  if (found == std::string_view::npos) return {};
  const std::string_view rest = line.substr(found + label.size());
  return rest.substr(0, rest.find_first_of(",;"));
}

std::optional<Fence> parse_fence(std::string_view line) {
  const auto batch = parse_decimal<std::uint64_t>(field(line, fenced_at));
  if (!line.starts_with(fenced_at) || !batch) return std::nullopt;
  const auto seq = parse_decimal<std::uint64_t>(field(line, "seq "));
  const auto time_ns = parse_decimal<std::int64_t>(field(line, "time "));
  const auto root = Digest::from_hex(field(line, "root "));
  const auto effects = Digest::from_hex(field(line, "effects "));
  const auto chain = Digest::from_hex(field(line, "chain "));
  if (!seq || !time_ns || !root || !effects || !chain) return Fence{*batch, std::nullopt};
  return Fence{*batch, Checkpoint{*batch, *seq, *time_ns, *root, *effects, *chain}};
}

/// Returns the start of the `diverged` marker file, or an empty string if the file does not exist.
Result<std::string> read_beginning(Disk& disk, const std::string& directory) {
  const auto names = disk.list(directory);
  if (!names || std::ranges::find(*names, evidence_name) == names->end()) return std::string();
  const auto file = LOCKSTEP_TRY(OwnedFile::open(disk, directory + "/" + evidence_name, OpenMode::read));
  std::string text(first_lines_bytes, '\0');
  const auto got = LOCKSTEP_TRY(disk.read(file.id(), 0, std::as_writable_bytes(std::span(text))));
  text.resize(got);
  return text;
}

}  // namespace

std::string first_line(const Fence& fence) {
  if (!fence.majority) return fmt::format("{}{}\n", fenced_at, fence.batch);
  const Checkpoint& right = *fence.majority;
  return fmt::format("{}{}; the majority has seq {}, time {}, root {}, effects {}, chain {}\n", fenced_at, fence.batch,
                     right.seq, right.time_ns, right.root.hex(), right.effects.hex(), right.chain.hex());
}

std::string first_line_undecided(std::uint64_t batch) {
  return fmt::format("{}{}\n", undecided_at, batch);
}

/// Appends `text` on a new line, so that a torn earlier write cannot corrupt it.
Result<void> write_evidence(Disk& disk, const std::string& directory, std::string_view text, const char* name) {
  const auto file = LOCKSTEP_TRY(OwnedFile::open(disk, directory + "/" + name, OpenMode::append));
  const auto size = LOCKSTEP_TRY(disk.size(file.id()));
  const std::string added = fmt::format("{}{}", size == 0 ? "" : "\n", text);
  LOCKSTEP_TRY(disk.write(file.id(), size, std::as_bytes(std::span(added))));
  LOCKSTEP_TRY(disk.sync(file.id()));
  return disk.sync_directory(directory);
}

Result<Evidence> read_evidence(Disk& disk, const std::string& directory) {
  const auto beginning = LOCKSTEP_TRY(read_beginning(disk, directory));
  Evidence evidence;
  std::string_view rest = beginning;
  for (std::size_t end = rest.find('\n'); end != std::string_view::npos; end = rest.find('\n')) {
    const std::string_view line = rest.substr(0, end);
    rest.remove_prefix(end + 1);
    if (const auto fence = parse_fence(line)) evidence.fence = fence;  // The last valid line wins.
    if (!line.starts_with(undecided_at)) continue;
    evidence.is_undecided = true;
    evidence.undecided_at = parse_decimal<std::uint64_t>(field(line, undecided_at)).value_or(evidence.undecided_at);
  }
  return evidence;
}

Error note_removal(Disk& disk, const std::string& directory, std::uint64_t self, std::uint64_t index,
                   std::uint64_t reported_by) {
  const std::string text =
      fmt::format("node {} was removed from the cluster at batch {} (reported by node {})", self, index, reported_by);
  if (auto written = write_evidence(disk, directory, text + "\n", removal_name); !written)
    log(LogLevel::error, "cluster", "{}", written.error().message);
  return {ErrorCode::incompatible,
          fmt::format(
              "{}: {}; to rejoin, clear the directory, start with [cluster] join = true and run 'lockstep cluster add'",
              directory, text)};
}

Result<std::optional<Fence>> read_fence(Disk& disk, const std::string& directory) {
  const auto names = disk.list(directory);
  if (names && std::ranges::find(*names, removal_name) != names->end())
    return fail(ErrorCode::incompatible,
                fmt::format("{0}/{1}: this member was removed from its cluster; to rejoin, clear the directory, start "
                            "with [cluster] join = true and run 'lockstep cluster add'",
                            directory, removal_name));
  const auto evidence = LOCKSTEP_TRY(read_evidence(disk, directory));
  if (evidence.fence || !evidence.is_undecided) return evidence.fence;
  return fail(ErrorCode::diverged,
              fmt::format("{0}/{1}: no majority of members agreed on the state; compare their directories with "
                          "'lockstep hash compare', fix the cause, then run 'lockstep cluster unfence --data {0}' on "
                          "each member to replay its journal",
                          directory, evidence_name));
}

}  // namespace lockstep::cluster
