// SPDX-License-Identifier: Apache-2.0
#pragma once

/// LOBSTER message files: one day of order events for one stock, as CSV without a header. The columns are time, type,
/// order, size, price and direction. See https://lobsterdata.com/info/DataStructure.php
///
///     34200.017459617,1,16113575,18,5853300,1
///
///     time        seconds after midnight, non-decreasing; rounded to nanoseconds
///     type        LobsterMessage::Type
///     size        shares
///     price       ticks of 1/10,000 dollar
///     direction   side of the resting order: 1 buy, -1 sell
///
/// An optional seventh column names the market participant and is ignored. The file records what happened on the
/// exchange, not the requests that caused it. to_book() derives such requests. All free functions are thread-safe.

#include <cstdint>
#include <expected>
#include <map>
#include <optional>
#include <set>
#include <string>
#include <string_view>
#include <utility>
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

/// The account that owns all imported orders.
inline constexpr std::uint64_t resting_account = 1;

/// Returns the request that reproduces an event, or nullopt if the event does not affect the visible book.
[[nodiscard]] std::optional<BookMessage> to_book(const LobsterMessage& message);
/// Converts a report to a LOBSTER event. Returns nullopt if the book did not change.
[[nodiscard]] std::optional<LobsterMessage> from_report(const ExecutionReport& report);

/// Finds orders whose deletion is missing from a file. A file covers only the best price levels, so it omits the
/// deletion of an order that is outside those levels at the time. A new order in the file never trades on entry. So if
/// a new order would trade with an order that is still open here, that open order must have been deleted.
class StaleOrders {
 public:
  /// Takes the next event of the file. Returns the orders to cancel before the event is applied.
  [[nodiscard]] std::vector<OrderKey> before(const LobsterMessage& message);

 private:
  struct Open {
    std::int64_t rank = 0;  ///< Sort key: the price, negated for a buy order.
    std::uint32_t size = 0;
  };
  void erase(std::int64_t order);

  std::map<std::int64_t, Open> open_;  ///< By order id.
  /// Pairs of (signed price, order id). A bid's price is negated, so bids sort before asks and each side starts with
  /// its best price.
  std::set<std::pair<std::int64_t, std::int64_t>> ranked_;
};

}  // namespace matching
