// SPDX-License-Identifier: Apache-2.0
#include "replay/journal_range.hpp"

#include <fmt/format.h>

#include <optional>
#include <string>

#include "base/decimal.hpp"

namespace lockstep {
namespace {

/// Parses a number with or without thousands separators: "4096" or "4,096".
std::optional<std::uint64_t> parse_number(std::string_view text) {
  std::string digits(text);
  std::erase(digits, ',');
  const auto number = parse_decimal<std::uint64_t>(digits);
  return digits == text || (number && with_separators(*number) == text) ? number : std::nullopt;
}

/// Parses "17", "-1000" (relative to the end) or "end" (one past the last sequence number).
std::optional<std::uint64_t> parse_bound(std::string_view text, std::uint64_t last_seq) {
  if (text == "end") return last_seq + 1;
  const bool from_end = text.starts_with('-');
  if (from_end) text.remove_prefix(1);
  const auto number = parse_number(text);
  if (!number || *number > UINT64_MAX / 2) return std::nullopt;
  if (!from_end) return number;
  return *number > last_seq ? 1 : last_seq + 1 - *number;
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

}  // namespace lockstep
