// SPDX-License-Identifier: Apache-2.0
#include "runtime/cluster/divergence/marker_files.hpp"

#include <fmt/format.h>

#include <algorithm>
#include <array>
#include <span>
#include <utility>

#include "base/log.hpp"
#include "base/text.hpp"
#include "journal/disk/disk.hpp"

namespace lockstep::cluster {
namespace {

constexpr std::string_view fenced_at = "fenced at batch ";
constexpr std::string_view undecided_at = "undecided at batch ";  // Only version 0.4.0 and earlier write this.
constexpr std::array<std::string_view, 6> cause_names{"majority", "leader", "undecided", "replay", "rebuild", "choice"};
constexpr std::array<std::string_view, 4> next_names{"wait", "fetch", "load", "resume"};
constexpr std::uint64_t last_lines_bytes = 64U << 10U;

/// Returns the text after `label`, up to the next comma or semicolon.
std::string_view field(std::string_view line, std::string_view label) {
  const std::size_t found = line.find(label);
  if (found == std::string_view::npos) return {};
  const std::string_view rest = line.substr(found + label.size());
  return rest.substr(0, rest.find_first_of(",;"));
}

std::optional<Checkpoint> parse_expected(std::string_view line, std::uint64_t batch) {
  const auto seq = parse_decimal<std::uint64_t>(field(line, "seq "));
  const auto time_ns = parse_decimal<std::int64_t>(field(line, "time "));
  const auto root = Digest::from_hex(field(line, "root "));
  const auto effects = Digest::from_hex(field(line, "effects "));
  const auto chain = Digest::from_hex(field(line, "chain "));
  if (!seq || !time_ns || !root || !effects || !chain) return std::nullopt;
  return Checkpoint{batch, *seq, *time_ns, *root, *effects, *chain};
}

template <class Enum>
Enum parse_name(std::span<const std::string_view> names, std::string_view name, Enum otherwise) {
  const auto found = std::ranges::find(names, name);
  return found == names.end() ? otherwise : static_cast<Enum>(found - names.begin());
}

std::optional<Fence> parse_fence(std::string_view line) {
  using Cause = Fence::Cause;
  const auto number = [&](std::string_view label) {
    return parse_decimal<std::uint64_t>(field(line, label)).value_or(0);
  };
  if (line.starts_with(undecided_at)) return Fence{.batch = number(undecided_at), .cause = Cause::undecided};
  if (!line.starts_with(fenced_at) || line.contains('\0') || number(fenced_at) == 0) return std::nullopt;
  Fence fence{.batch = number(fenced_at)};
  fence.expected = parse_expected(line, fence.batch);
  fence.cause = parse_name(cause_names, field(line, "cause "), fence.expected ? Cause::majority : Cause::replay);
  fence.equal_batch = number("equal up to ");
  fence.next = parse_name(next_names, field(line, "next "), Fence::Next::wait);
  fence.has_objects = line.contains("; objects kept");
  fence.fetched_batch = number("fetched ");
  fence.confirmed_break = {number("break after batch "), number("after record "), number("through batch ")};
  return fence;
}

std::optional<Fence> last_fence_in(std::string_view lines) {
  std::optional<Fence> last;
  std::string_view rest = lines;
  for (std::size_t end = rest.find('\n'); end != std::string_view::npos; end = rest.find('\n')) {
    if (const auto fence = parse_fence(rest.substr(0, end))) last = fence;
    rest.remove_prefix(end + 1);
  }
  return last;
}

/// Returns the end of the `diverged` marker file, or an empty string if the file does not exist.
Result<std::string> read_last_lines(Disk& disk, const std::string& directory) {
  const auto names = disk.list(directory);
  if (!names || std::ranges::find(*names, fence_marker_name) == names->end()) return std::string();
  const auto file = LOCKSTEP_TRY(OwnedFile::open(disk, directory + "/" + fence_marker_name, OpenMode::read));
  const std::uint64_t size = LOCKSTEP_TRY(disk.size(file.id()));
  std::string text(std::min(size, last_lines_bytes), '\0');
  const auto got = LOCKSTEP_TRY(disk.read(file.id(), size - text.size(), std::as_writable_bytes(std::span(text))));
  text.resize(got);
  return text;
}

}  // namespace

std::string Fence::text() const {
  switch (cause) {
    case Cause::majority:
      return fmt::format("diverged from the majority at batch {}", batch);
    case Cause::leader:
      return fmt::format("diverged from the leader, which had answered the clients, at batch {}", batch);
    case Cause::undecided:
      return fmt::format("diverged at batch {}, where no majority of members agreed on the state", batch);
    case Cause::rebuild:
      return fmt::format("diverged when it rebuilt a hosted object at batch {}", batch);
    case Cause::choice:
      return fmt::format("diverged at batch {} from the state that an operator chose", batch);
    case Cause::replay:
      break;
  }
  return fmt::format("diverged from its own hash log when it replayed batch {}", batch);
}

std::string fence_line(const Fence& fence) {
  std::string line = fmt::format("{}{}; cause {}; equal up to {}", fenced_at, fence.batch,
                                 cause_names[std::to_underlying(fence.cause)], fence.equal_batch);
  if (const auto& expected = fence.expected)
    line += fmt::format("; expected seq {}, time {}, root {}, effects {}, chain {}", expected->seq, expected->time_ns,
                        expected->root.hex(), expected->effects.hex(), expected->chain.hex());
  if (fence.has_objects) line += "; objects kept";
  if (fence.fetched_batch != 0) line += fmt::format("; fetched {}", fence.fetched_batch);
  if (const HistoryBreak& confirmed = fence.confirmed_break; confirmed.exists())
    line += fmt::format("; break after batch {}, after record {}, through batch {}", confirmed.equal_batch,
                        confirmed.equal_seq, confirmed.last_batch);
  // This field is last, so that a torn line orders nothing.
  return fmt::format("{}; next {}\n", line, next_names[std::to_underlying(fence.next)]);
}

/// Appends `text` on a new line, so that a torn earlier write cannot corrupt it.
Result<void> append_marker(Disk& disk, const std::string& directory, std::string_view text, const char* name) {
  const auto file = LOCKSTEP_TRY(OwnedFile::open(disk, directory + "/" + name, OpenMode::append));
  const auto size = LOCKSTEP_TRY(disk.size(file.id()));
  const std::string added = fmt::format("{}{}", size == 0 ? "" : "\n", text);
  LOCKSTEP_TRY(disk.write(file.id(), size, std::as_bytes(std::span(added))));
  LOCKSTEP_TRY(disk.sync(file.id()));
  return disk.sync_directory(directory);
}

Error note_removal(Disk& disk, const std::string& directory, std::uint64_t self, std::uint64_t index,
                   std::uint64_t reported_by) {
  const std::string text =
      fmt::format("node {} was removed from the cluster at batch {} (reported by node {})", self, index, reported_by);
  if (auto written = append_marker(disk, directory, text + "\n", removal_name); !written)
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
  const std::string lines = LOCKSTEP_TRY(read_last_lines(disk, directory));
  return last_fence_in(lines);
}

std::uint64_t last_resumed_batch(Disk& disk, const std::string& directory) {
  std::uint64_t batch = 0;
  for (const std::string& name : disk.list(directory).value_or(std::vector<std::string>())) {
    if (!name.starts_with(std::string(fence_marker_name) + "-")) continue;
    const std::optional<Fence> ended = read_fence(disk, directory + "/" + name).value_or(std::nullopt);
    if (ended && ended->next == Fence::Next::resume) batch = std::max(batch, ended->batch);
  }
  return batch;
}

Result<std::string> read_differing_rebuild(Disk& disk, const std::string& directory) {
  const std::string lines = LOCKSTEP_TRY(read_last_lines(disk, directory));
  const std::optional<Fence> fence = last_fence_in(lines);
  if (!fence || !fence->has_lost_state()) return std::string();
  // A rebuild at startup has Cause::replay, so only its RebuildDifference::text identifies it.
  const std::size_t report = lines.rfind("the rebuild of the hosted object ");
  if (report != std::string::npos) return lines.substr(report, lines.find('\n', report) - report);
  return fence->cause == Fence::Cause::rebuild ? "the member " + fence->text() : std::string();
}

}  // namespace lockstep::cluster
