// SPDX-License-Identifier: Apache-2.0
#pragma once

/// LOBSTER message files: one day of order events for one stock, as CSV without a header. The columns are time, type,
/// order, size, price and direction. See https://lobsterdata.com/info/DataStructure.php
///
///     34200.017459617,1,16113575,18,5853300,1
///
///     time        seconds after midnight, up to nine decimals, non-decreasing
///     type        LobsterMessage::Type
///     size        shares
///     price       ticks of 1/10,000 dollar
///     direction   side of the resting order: 1 buy, -1 sell
///
/// The file records outcomes. to_book() derives requests that reproduce them. All functions are thread-safe.

#include <cstdint>
#include <expected>
#include <optional>
#include <string>
#include <string_view>
#include <vector>

#include "base/error.hpp"
#include "book_message.hpp"

namespace matching {

struct LobsterMessage {
  enum class Type : std::uint8_t {
    new_order = 1,
    partial_cancel = 2,
    deletion = 3,
    execution = 4,         ///< A visible order traded.
    hidden_execution = 5,  ///< A hidden order traded.
    cross = 6,             ///< Auction trade.
    halt = 7,              ///< Trading status, given by `price`: -1 halted, 0 quoting resumes, 1 trading resumes.
  };
  std::int64_t time_ns = 0;  ///< Event time, in nanoseconds since midnight.
  Type type = Type::new_order;
  std::int64_t order = 0;  ///< Order id. It is 0 or -1 if the event has none.
  std::uint32_t size = 0;
  std::int64_t price = 0;
  std::int8_t direction = 1;
  friend bool operator==(const LobsterMessage&, const LobsterMessage&) = default;
};

/// Parses one line, given without its newline.
[[nodiscard]] std::expected<LobsterMessage, std::string> parse_lobster(std::string_view line);
[[nodiscard]] std::string format_lobster(const LobsterMessage& message);

/// Reads a file. Message i comes from line i + 1. The error lists the first ten invalid lines.
[[nodiscard]] lockstep::Result<std::vector<LobsterMessage>> read_lobster(const std::string& path);

/// Account ids for an import: one places the file's orders, and the other trades against them to reproduce its trades.
inline constexpr std::uint64_t resting_account = 1;
inline constexpr std::uint64_t trading_account = 2;

/// Returns the request that reproduces an event, or nullopt if the event does not affect the visible book. An execution
/// becomes an ImmediateOrCancel order on the opposite side, with `line` as its id.
[[nodiscard]] std::optional<BookMessage> to_book(const LobsterMessage& message, std::uint64_t line);
/// Converts a report to a LOBSTER event. Returns nullopt if the book did not change.
[[nodiscard]] std::optional<LobsterMessage> from_report(const ExecutionReport& report);

}  // namespace matching
