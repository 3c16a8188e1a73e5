// SPDX-License-Identifier: Apache-2.0
#pragma once

/// Limit order book for one symbol, with price-time priority. Trades execute at the resting order's price. The caller
/// supplies timestamps and sequence numbers, so the book also runs outside an actor.
///
///     levels[Buy], levels[Sell]   rank → Level              the best price has the lowest rank
///     Level                       first ⇄ … ⇄ last          linked list of orders, oldest first
///     orders                      Pool<Order>               storage with stable addresses
///     index                       (account, order) → Order
///
/// Invariants: every bid is below every ask. No level is empty, and its totals match its orders. Each order is in one
/// level and in the index. The book holds at most max_orders orders.
///
/// Each update appends one report per trade to `reports`, then one for any other outcome. The book's containers
/// allocate from the calling thread's current arena, so use the book only on that thread.

#include <lockstep/actor.hpp>

#include <compare>
#include <cstdint>
#include <utility>

#include "execution_report.hpp"
#include "matching_engine_generated.h"

namespace matching {

inline constexpr std::int64_t largest_price = 1'000'000'000'000;  ///< Highest valid order price, in ticks.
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
  std::int64_t price = 0;
  std::uint32_t quantity = 0;
};

/// Symbol, sequence number and timestamp of the current message.
struct MessageContext {
  std::uint64_t symbol = 0;
  std::uint64_t seq = 0;
  std::int64_t time_ns = 0;
};

/// An order waiting in the book. Its rank (sort key) is its price, negated for buy orders so that the best sorts first.
struct Order {
  OrderKey key;
  std::int64_t rank = 0;
  std::uint32_t remaining = 0;
  std::uint32_t executed = 0;
  lockstep::Handle<Order> older;
  lockstep::Handle<Order> younger;

  [[nodiscard]] Side side() const { return rank < 0 ? Side::Buy : Side::Sell; }
  [[nodiscard]] std::int64_t price() const { return rank < 0 ? -rank : rank; }
};

struct Level {
  lockstep::Handle<Order> first;
  lockstep::Handle<Order> last;
  std::uint64_t quantity = 0;
  std::uint64_t orders = 0;
};

struct Book {
  using Levels = lockstep::Map<std::int64_t, Level>;

  lockstep::Array<Levels, 2> levels;
  lockstep::Pool<Order> orders;
  lockstep::HashMap<OrderKey, lockstep::Handle<Order>> index;
  std::uint64_t reported = 0;  // Number of reports so far.
  std::uint64_t halted = 0;    // 1 while trading is halted.

  void enter(const Entry& entry, const MessageContext& context, ReportList& reports);
  void cancel(const OrderKey& key, const MessageContext& context, ReportList& reports);
  /// Reduces an order by `by` without changing its queue position. Cancels the order if nothing remains.
  void reduce(const OrderKey& key, std::uint32_t by, const MessageContext& context, ReportList& reports);
  /// Records a trade of up to `quantity` with this order, ignoring priority. The counterparty is reported as account 0.
  void execute(const OrderKey& key, std::uint32_t quantity, const MessageContext& context, ReportList& reports);
  void set_halted(bool now_halted, const MessageContext& context, ReportList& reports);

  [[nodiscard]] const Levels& side(Side side) const { return levels[static_cast<std::size_t>(side)]; }
  /// Returns the highest bid or the lowest ask, or 0 if that side has no orders.
  [[nodiscard]] std::int64_t best_price(Side of) const;
  /// Returns null if the order is not in the book.
  [[nodiscard]] const Order* find(const OrderKey& key) const;

 private:
  struct Subject;
  struct EventDetails;

  [[nodiscard]] Levels& levels_of(Side side) { return levels[static_cast<std::size_t>(side)]; }
  [[nodiscard]] Reason validate(const Entry& entry) const;
  [[nodiscard]] bool can_fill(const Subject& incoming) const;
  void trade(Subject& incoming, lockstep::Handle<Order> handle, Level& level, const MessageContext& context,
             ReportList& reports);
  void rest(const Subject& incoming);
  void remove(lockstep::Handle<Order> handle, const Order& order, Level& level);
  void reduce_order(lockstep::Handle<Order> handle, std::uint32_t by, const MessageContext& context,
                    ReportList& reports);
  void report(const Subject& subject, const EventDetails& what, const MessageContext& context, ReportList& reports);
};

}  // namespace matching
