// SPDX-License-Identifier: Apache-2.0
#pragma once

/// Limit order book for one symbol, with price-time priority. Trades execute at the resting order's price. The caller
/// supplies timestamps and sequence numbers, so the book also runs outside an actor.
///
/// Invariants: every bid is below every ask. Each price that has orders has a level, whose totals match those orders.
/// The book holds at most max_orders orders.
///
/// Each update appends one report per trade to `reports`, then one for any other outcome. The book's containers
/// allocate from the calling thread's current arena, so use the book only on that thread.

#include <lockstep/actor.hpp>

#include <compare>
#include <cstdint>
#include <functional>

#include "execution_report.hpp"
#include "matching_engine_generated.h"

namespace matching {

using Price = lockstep::Fixed<4>;

inline constexpr Price largest_price = Price::of(100'000'000);
inline constexpr std::uint32_t largest_quantity = 1'000'000'000;
/// Maximum orders per book.
inline constexpr std::uint32_t max_orders = 98'304;

[[nodiscard]] inline Side opposite(Side side) {
  return side == Side::Buy ? Side::Sell : Side::Buy;
}

struct OrderKey {
  std::uint64_t account = 0;
  std::uint64_t order = 0;
  friend auto operator<=>(const OrderKey&, const OrderKey&) = default;
};

/// An incoming order.
struct Entry {
  OrderKey key;
  Side side = Side::Buy;
  OrderKind kind = OrderKind::Limit;
  Price price = {};
  std::uint32_t quantity = 0;
};

/// Sequence number and timestamp of the current message.
struct MessageContext {
  std::uint64_t seq = 0;
  std::int64_t time_ns = 0;
};

/// An order waiting in the book.
struct Order {
  OrderKey key;
  Side side = Side::Buy;
  Price price;
  std::uint64_t arrival = 0;  ///< The number of the report that entered it.
  std::uint32_t remaining = 0;
  std::uint32_t executed = 0;
};

struct Level {
  std::uint64_t quantity = 0;
  std::uint32_t orders = 0;
};

/// The orders of one side. Both `orders.by<"priority">()` and `levels` start with the best price.
template <auto best_price_first, class PriceOrder>
struct BookSide {
  lockstep::Table<&Order::key, lockstep::Index<"priority", best_price_first, &Order::arrival>> orders;
  lockstep::Map<Price, Level, PriceOrder> levels;

  [[nodiscard]] auto queue() const { return orders.template by<"priority">(); }
};

struct Book {
  BookSide<lockstep::descending<&Order::price>, std::greater<>> bids;
  BookSide<&Order::price, std::less<>> asks;
  std::uint64_t reported = 0;  // Number of reports so far.
  bool halted = false;

  void enter(const Entry& entry, const MessageContext& context, ReportList& reports);
  void cancel(const OrderKey& key, const MessageContext& context, ReportList& reports);
  /// Reduces an order by `by` without changing its queue position. Cancels the order if nothing remains.
  void reduce(const OrderKey& key, std::uint32_t by, const MessageContext& context, ReportList& reports);
  /// Records a trade of up to `quantity` with this order, ignoring priority. The counterparty is reported as account 0.
  void execute(const OrderKey& key, std::uint32_t quantity, const MessageContext& context, ReportList& reports);
  void set_halted(bool now_halted, const MessageContext& context, ReportList& reports);

  /// Returns visit(bids) or visit(asks).
  decltype(auto) with_side(Side side, auto&& visit) const { return side == Side::Buy ? visit(bids) : visit(asks); }
  [[nodiscard]] std::size_t size() const { return bids.orders.size() + asks.orders.size(); }
  /// Returns the highest bid or the lowest ask, or 0 if that side has no orders.
  [[nodiscard]] Price best_price(Side of) const;
  /// Returns null if the order is not in the book.
  [[nodiscard]] const Order* find(const OrderKey& key) const;

 private:
  struct Subject;
  struct EventDetails;

  void change_side(Side side, auto&& change) { side == Side::Buy ? change(bids) : change(asks); }
  [[nodiscard]] const Order* best_order(Side of) const;
  [[nodiscard]] Reason validate(const Entry& entry) const;
  [[nodiscard]] bool can_fill(const Subject& incoming) const;
  void trade(Subject& incoming, const Order& resting, const MessageContext& context, ReportList& reports);
  void rest(const Subject& incoming);
  Order take(Order order, std::uint32_t quantity, bool is_trade);
  void reduce_order(const Order& order, std::uint32_t by, const MessageContext& context, ReportList& reports);
  void report(const Subject& subject, const EventDetails& what, const MessageContext& context, ReportList& reports);
};

}  // namespace matching
