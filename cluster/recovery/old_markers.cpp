// SPDX-License-Identifier: Apache-2.0
#include "cluster/recovery/old_markers.hpp"

#include <algorithm>
#include <array>
#include <span>
#include <string_view>
#include <vector>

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

Result<std::string> read_last_lines(Disk& disk, const std::string& directory) {
  const auto file = LOCKSTEP_TRY(OwnedFile::open(disk, directory + "/" + old_fence_marker, OpenMode::read));
  const std::uint64_t size = LOCKSTEP_TRY(disk.size(file.id()));
  std::string text(std::min(size, last_lines_bytes), '\0');
  text.resize(LOCKSTEP_TRY(disk.read(file.id(), size - text.size(), std::as_writable_bytes(std::span(text)))));
  return text;
}

}  // namespace

Result<void> read_old_fence(Disk& disk, const std::string& directory, MemberState& state) {
  const std::string lines = LOCKSTEP_TRY(read_last_lines(disk, directory));
  const std::optional<Fence> fence = last_fence_in(lines);
  if (!fence) return {};

  // A rebuild at startup has Cause::replay, so only its report identifies it.
  const std::size_t report = fence->has_lost_state() ? lines.rfind("the rebuild of the hosted object ") : lines.npos;
  state.fence = fence;
  state.fence->is_in_rebuild = report != lines.npos || fence->cause == Fence::Cause::rebuild;
  state.details = report == lines.npos ? lines : lines.substr(report, lines.find('\n', report) - report);
  return {};
}

std::uint64_t find_old_resumed_batch(Disk& disk, const std::string& directory) {
  std::uint64_t batch = 0;
  for (const std::string& name : disk.list(directory).value_or(std::vector<std::string>())) {
    if (!name.starts_with(std::string(old_fence_marker) + "-")) continue;
    const std::optional<Fence> ended = last_fence_in(read_last_lines(disk, directory + "/" + name).value_or(""));
    if (ended && ended->next == Fence::Next::resume) batch = std::max(batch, ended->batch);
  }
  return batch;
}

}  // namespace lockstep::cluster
