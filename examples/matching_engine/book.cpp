// SPDX-License-Identifier: Apache-2.0
#include "book.hpp"

#include <algorithm>
#include <limits>

namespace matching {

/// Current state of the order that a message refers to.
struct Book::Subject {
  OrderKey key;
  Side side = Side::Buy;
  OrderKind kind = OrderKind::Limit;
  std::int64_t price = 0;
  std::uint32_t remaining = 0;
  std::uint32_t executed = 0;

  [[nodiscard]] static Subject of(const Order& order) {
    return {order.key, order.side(), OrderKind::Limit, order.price(), order.remaining, order.executed};
  }
  [[nodiscard]] std::int64_t rank() const { return side == Side::Buy ? -price : price; }
  /// Returns the highest rank (sort key) of an opposite order that this order can trade with. An ask's rank is its
  /// price, and a bid's rank is its negated price.
  [[nodiscard]] std::int64_t limit() const {
    return kind == OrderKind::Market ? std::numeric_limits<std::int64_t>::max() : -rank();
  }
};

/// The event-specific fields of a report.
struct Book::EventDetails {
  Event event = Event::Refused;
  Reason reason = Reason::None;
  std::int64_t price = 0;
  std::uint32_t quantity = 0;
  OrderKey resting = {};
  std::uint32_t resting_remaining = 0;
};

std::int64_t Book::best_price(Side of) const {
  const Levels& ranked = side(of);
  if (ranked.empty()) return 0;
  const std::int64_t rank = ranked.begin()->first;
  return rank < 0 ? -rank : rank;
}

const Order* Book::find(const OrderKey& key) const {
  const auto* const handle = index.peek(key);
  return handle == nullptr ? nullptr : orders.peek(*handle);
}

void Book::enter(const Entry& entry, const MessageContext& context, ReportList& reports) {
  Subject incoming{entry.key, entry.side, entry.kind, entry.price, entry.quantity, 0};
  Reason why = validate(entry);
  if (why == Reason::None && entry.kind == OrderKind::FillOrKill && !can_fill(incoming)) why = Reason::NotFillable;
  if (why != Reason::None) {
    incoming.remaining = 0;
    return report(incoming, {Event::Refused, why, entry.price, entry.quantity}, context, reports);
  }

  Levels& contra = levels_of(opposite(entry.side));
  std::uint32_t trades = 0;
  for (; incoming.remaining != 0 && trades < max_trades && !contra.empty(); ++trades) {
    const std::int64_t best = std::as_const(contra).begin()->first;
    if (best > incoming.limit()) break;
    Level& level = contra.at(best);
    trade(incoming, level.first, level, context, reports);
  }
  if (incoming.remaining == 0) return;

  const std::uint32_t rest_quantity = incoming.remaining;
  if (trades < max_trades && entry.kind == OrderKind::Limit) {
    rest(incoming);
    return report(incoming, {Event::Entered, Reason::None, entry.price, rest_quantity}, context, reports);
  }
  incoming.remaining = 0;
  why = trades < max_trades ? Reason::NothingToTrade : Reason::TooManyTrades;
  report(incoming, {Event::Cancelled, why, entry.price, rest_quantity}, context, reports);
}

void Book::cancel(const OrderKey& key, const MessageContext& context, ReportList& reports) {
  const auto* const handle = index.peek(key);
  if (handle != nullptr) return reduce_order(*handle, largest_quantity, context, reports);
  report({.key = key}, {Event::Refused, Reason::UnknownOrder}, context, reports);
}

void Book::reduce(const OrderKey& key, std::uint32_t by, const MessageContext& context, ReportList& reports) {
  const auto* const handle = index.peek(key);
  if (handle == nullptr) return report({.key = key}, {Event::Refused, Reason::UnknownOrder, 0, by}, context, reports);
  if (by != 0) return reduce_order(*handle, by, context, reports);
  const Subject subject = Subject::of(*orders.peek(*handle));
  report(subject, {Event::Refused, Reason::BadQuantity, subject.price, by}, context, reports);
}

void Book::execute(const OrderKey& key, std::uint32_t quantity, const MessageContext& context, ReportList& reports) {
  const auto* const handle = index.peek(key);
  if (handle == nullptr || quantity == 0) return reduce(key, quantity, context, reports);  // Reports the rejection.
  const Order& resting = *orders.peek(*handle);
  Subject counterparty{{},
                       opposite(resting.side()),
                       OrderKind::ImmediateOrCancel,
                       resting.price(),
                       std::min(quantity, resting.remaining)};
  trade(counterparty, *handle, levels_of(resting.side()).at(resting.rank), context, reports);
}

void Book::set_halted(bool now_halted, const MessageContext& context, ReportList& reports) {
  halted = now_halted ? 1 : 0;
  report({}, {now_halted ? Event::Halted : Event::Resumed}, context, reports);
}

/// Validates a new order. Enum fields come from the client and may be out of range.
Reason Book::validate(const Entry& entry) const {
  if (entry.side > Side::MAX) return Reason::BadSide;
  if (entry.kind > OrderKind::MAX) return Reason::BadKind;
  const bool priced = entry.kind != OrderKind::Market;
  if (priced && (entry.price < 1 || entry.price > largest_price)) return Reason::BadPrice;
  if (entry.quantity < 1 || entry.quantity > largest_quantity) return Reason::BadQuantity;
  if (halted != 0) return Reason::TradingHalted;
  if (index.contains(entry.key)) return Reason::DuplicateOrder;
  if (entry.kind == OrderKind::Limit && orders.size() >= max_orders) return Reason::BookFull;
  return Reason::None;
}

/// Returns true if the order can be filled completely within its limit price and max_trades.
bool Book::can_fill(const Subject& incoming) const {
  const Levels& contra = side(opposite(incoming.side));
  std::uint64_t found = 0;
  std::uint32_t trades = 0;
  for (auto level = contra.begin(); level != contra.end() && level->first <= incoming.limit(); ++level) {
    for (auto handle = level->second.first; !handle.is_null(); ++trades) {
      if (trades == max_trades) return false;
      const Order& order = orders[handle];
      found += order.remaining;
      if (found >= incoming.remaining) return true;
      handle = order.younger;
    }
  }
  return false;
}

/// Trades `incoming` against one order of a price level. Erases the level if it becomes empty.
void Book::trade(Subject& incoming, lockstep::Handle<Order> handle, Level& level, const MessageContext& context,
                 ReportList& reports) {
  Order& resting = orders[handle];
  const std::uint32_t quantity = std::min(incoming.remaining, resting.remaining);
  incoming.remaining -= quantity;
  incoming.executed += quantity;
  resting.remaining -= quantity;
  resting.executed += quantity;
  level.quantity -= quantity;
  const EventDetails what{Event::Traded, Reason::None, resting.price(), quantity, resting.key, resting.remaining};
  if (resting.remaining == 0) remove(handle, resting, level);
  report(incoming, what, context, reports);
}

/// Appends the order to the queue at its price level.
void Book::rest(const Subject& incoming) {
  Level& level = levels_of(incoming.side)[incoming.rank()];
  const lockstep::Handle<Order> handle = orders.insert({.key = incoming.key,
                                                        .rank = incoming.rank(),
                                                        .remaining = incoming.remaining,
                                                        .executed = incoming.executed,
                                                        .older = level.last,
                                                        .younger = {}});
  if (level.last.is_null()) {
    level.first = handle;
  } else {
    orders[level.last].younger = handle;
  }
  level.last = handle;
  level.quantity += incoming.remaining;
  level.orders += 1;
  index.insert(incoming.key, handle);
}

/// Removes an order, and its level if the level becomes empty.
void Book::remove(lockstep::Handle<Order> handle, const Order& order, Level& level) {
  (order.older.is_null() ? level.first : orders[order.older].younger) = order.younger;
  (order.younger.is_null() ? level.last : orders[order.younger].older) = order.older;
  level.orders -= 1;
  if (level.orders == 0) levels_of(order.side()).erase(order.rank);
  index.erase(order.key);
  orders.erase(handle);
}

/// Reduces the remaining quantity by up to `by`. Removes the order at zero.
void Book::reduce_order(lockstep::Handle<Order> handle, std::uint32_t by, const MessageContext& context,
                        ReportList& reports) {
  Order& order = orders[handle];
  Level& level = levels_of(order.side()).at(order.rank);
  const std::uint32_t quantity = std::min(by, order.remaining);
  order.remaining -= quantity;
  level.quantity -= quantity;
  const Subject subject = Subject::of(order);
  if (order.remaining == 0) remove(handle, order, level);
  const Event event = subject.remaining == 0 ? Event::Cancelled : Event::Reduced;
  report(subject, {event, Reason::None, subject.price, quantity}, context, reports);
}

void Book::report(const Subject& subject, const EventDetails& what, const MessageContext& context,
                  ReportList& reports) {
  reports.add(ExecutionReport(++reported, context.seq, context.time_ns, context.symbol, subject.key.account,
                              subject.key.order, what.price, what.quantity, subject.remaining, subject.executed,
                              what.resting.account, what.resting.order, what.resting_remaining, best_price(Side::Buy),
                              best_price(Side::Sell), what.event, subject.side, subject.kind, what.reason, 0));
}

}  // namespace matching
