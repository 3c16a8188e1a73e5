// SPDX-License-Identifier: Apache-2.0
#include "replay/core/journal_range.hpp"

#include <fmt/format.h>

#include <algorithm>

#include <optional>
#include <string>

#include "base/text.hpp"
#include "journal/read/reader.hpp"
#include "replay/core/data_directory.hpp"
#include "replay/core/record_printer.hpp"

namespace lockstep {
namespace {

/// Parses a number with or without thousands separators: "4096" or "4,096".
std::optional<std::uint64_t> parse_number(std::string_view text) {
  std::string digits(text);
  std::erase(digits, ',');
  const auto number = parse_decimal<std::uint64_t>(digits);
  return digits == text || (number && with_separators(*number) == text) ? number : std::nullopt;
}

/// Parses "17", "-1000" (relative to the end), "start" or "end" (one past the last sequence number).
std::optional<std::uint64_t> parse_bound(std::string_view text, std::uint64_t last_seq) {
  if (text == "start") return 1;
  if (text == "end") return last_seq + 1;
  const bool from_end = text.starts_with('-');
  if (from_end) text.remove_prefix(1);
  const auto number = parse_number(text);
  if (!number || *number > UINT64_MAX / 2) return std::nullopt;
  if (!from_end) return number;
  return *number > last_seq ? 1 : last_seq + 1 - *number;
}

/// Returns the sequence number of the last record before the timestamp `text`. Pruned records count as earlier.
Result<std::uint64_t> last_seq_before(const DataDirectory& directory, const std::string& text) {
  const auto time_ns = parse_timestamp(text);
  if (!time_ns)
    return fail(ErrorCode::usage, fmt::format("'{}' is not a timestamp such as 2026-01-07T10:36:02Z", text));
  if (*time_ns > directory.last().time_ns && !directory.corruption()) return directory.last().seq;
  if (const auto position = directory.resolve(time_text(*time_ns - 1))) return position->seq;
  // resolve() fails for records before the oldest snapshot of a pruned journal, so scan for the timestamp instead.
  auto reader = LOCKSTEP_TRY(JournalReader::open(directory.disk(), directory.path(), 0));
  for (;;) {
    const auto batch = LOCKSTEP_TRY(reader.next());
    if (!batch) return reader.position().seq;
    for (RecordCursor records(batch->payload); const auto record = records.next();)
      if (record->header->timestamp_ns >= *time_ns) return record->header->seq - 1;
  }
}

}  // namespace

Result<SeqRange> parse_seq_range(std::string_view text, std::uint64_t last_seq) {
  if (text.empty()) return SeqRange{};
  const auto dots = text.find("..");
  const auto first = parse_bound(text.substr(0, dots), last_seq);
  const auto past_end = dots == std::string_view::npos ? (first ? std::optional(*first + 1) : std::nullopt)
                                                       : parse_bound(text.substr(dots + 2), last_seq);
  if (!first || !past_end)
    return fail(
        ErrorCode::usage,
        fmt::format("'{}' is not a range of sequence numbers; use N, A..B (B excluded), A..end or -N..end", text));
  if (*past_end <= *first) return fail(ErrorCode::usage, fmt::format("the range {} is empty", text));
  return SeqRange{*first, *past_end - 1};
}

Result<SeqRange> limit_to_times(SeqRange range, const std::string& since, const std::string& until, Disk& disk,
                                const std::string& directory) {
  if (since.empty() && until.empty()) return range;
  const auto opened = LOCKSTEP_TRY(DataDirectory::open(disk, directory));
  if (!since.empty()) range.first = std::max(range.first, LOCKSTEP_TRY(last_seq_before(opened, since)) + 1);
  if (!until.empty()) range.last = std::min(range.last, LOCKSTEP_TRY(last_seq_before(opened, until)));
  auto reader = LOCKSTEP_TRY(JournalReader::open(disk, directory, 0));
  if (std::max(range.first, reader.position().seq + 1) <= std::min(range.last, opened.last().seq)) return range;
  const auto oldest = LOCKSTEP_TRY(reader.next());
  return fail(ErrorCode::usage,
              fmt::format("{} has no records in that period; its timestamps run from {} to {}", directory,
                          time_text(oldest ? oldest->header->first_time_ns : opened.last().time_ns),
                          time_text(opened.last().time_ns)));
}

}  // namespace lockstep
