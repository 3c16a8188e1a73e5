// SPDX-License-Identifier: Apache-2.0
#include "book.hpp"

#include <algorithm>

namespace matching {

/// Current state of the order that a message refers to.
struct Book::Subject {
  OrderKey key;
  Side side = Side::Buy;
  OrderKind kind = OrderKind::Limit;
  Price price = {};
  std::uint32_t remaining = 0;
  std::uint32_t executed = 0;

  [[nodiscard]] static Subject of(const Order& order) {
    return {order.key, order.side, OrderKind::Limit, order.price, order.remaining, order.executed};
  }
  /// Returns true if this order can trade with an opposite order at `other`.
  [[nodiscard]] bool accepts(Price other) const {
    return kind == OrderKind::Market || (side == Side::Buy ? other <= price : other >= price);
  }
};

/// The event-specific fields of a report.
struct Book::EventDetails {
  Event event = Event::Refused;
  Reason reason = Reason::None;
  Price price = {};
  std::uint32_t quantity = 0;
  OrderKey resting = {};
  std::uint32_t resting_remaining = 0;
};

Price Book::best_price(Side of) const {
  return with_side(of, [](const auto& side) { return side.levels.empty() ? Price() : side.levels.begin()->first; });
}

const Order* Book::best_order(Side of) const {
  return with_side(of, [](const auto& side) { return side.orders.empty() ? nullptr : &side.queue().front(); });
}

const Order* Book::find(const OrderKey& key) const {
  const Order* const bid = bids.orders.get_if(key);
  return bid != nullptr ? bid : asks.orders.get_if(key);
}

void Book::enter(const Entry& entry, const MessageContext& context, ReportList& reports) {
  Subject incoming{entry.key, entry.side, entry.kind, entry.price, entry.quantity, 0};
  Reason why = validate(entry);
  if (why == Reason::None && entry.kind == OrderKind::FillOrKill && !can_fill(incoming)) why = Reason::NotFillable;
  if (why != Reason::None) {
    incoming.remaining = 0;
    return report(incoming, {Event::Refused, why, entry.price, entry.quantity}, context, reports);
  }

  std::uint32_t trades = 0;
  for (; incoming.remaining != 0 && trades < max_trades; ++trades) {
    const Order* const best = best_order(opposite(entry.side));
    if (best == nullptr || !incoming.accepts(best->price)) break;
    trade(incoming, *best, context, reports);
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
  const Order* const order = find(key);
  if (order != nullptr) return reduce_order(*order, largest_quantity, context, reports);
  report({.key = key}, {Event::Refused, Reason::UnknownOrder}, context, reports);
}

void Book::reduce(const OrderKey& key, std::uint32_t by, const MessageContext& context, ReportList& reports) {
  const Order* const order = find(key);
  if (order == nullptr) return report({.key = key}, {Event::Refused, Reason::UnknownOrder, {}, by}, context, reports);
  if (by != 0) return reduce_order(*order, by, context, reports);
  const Subject subject = Subject::of(*order);
  report(subject, {Event::Refused, Reason::BadQuantity, subject.price, by}, context, reports);
}

void Book::execute(const OrderKey& key, std::uint32_t quantity, const MessageContext& context, ReportList& reports) {
  const Order* const order = find(key);
  if (order == nullptr || quantity == 0) return reduce(key, quantity, context, reports);  // Reports the rejection.
  Subject counterparty{
      {}, opposite(order->side), OrderKind::ImmediateOrCancel, order->price, std::min(quantity, order->remaining)};
  trade(counterparty, *order, context, reports);
}

void Book::set_halted(bool now_halted, const MessageContext& context, ReportList& reports) {
  halted = now_halted;
  report({}, {now_halted ? Event::Halted : Event::Resumed}, context, reports);
}

/// Validates a new order. Enum fields come from the client and may be out of range.
Reason Book::validate(const Entry& entry) const {
  if (entry.side > Side::MAX) return Reason::BadSide;
  if (entry.kind > OrderKind::MAX) return Reason::BadKind;
  const bool priced = entry.kind != OrderKind::Market;
  if (priced && (entry.price <= Price() || entry.price > largest_price)) return Reason::BadPrice;
  if (entry.quantity < 1 || entry.quantity > largest_quantity) return Reason::BadQuantity;
  if (halted) return Reason::TradingHalted;
  if (find(entry.key) != nullptr) return Reason::DuplicateOrder;
  if (entry.kind == OrderKind::Limit && size() >= max_orders) return Reason::BookFull;
  return Reason::None;
}

/// Returns true if the order can be filled completely within its limit price and max_trades.
bool Book::can_fill(const Subject& incoming) const {
  return with_side(opposite(incoming.side), [&](const auto& side) {
    std::uint64_t found = 0;
    std::uint32_t trades = 0;
    for (const Order& order : side.queue()) {
      if (trades++ == max_trades || !incoming.accepts(order.price)) break;
      found += order.remaining;
      if (found >= incoming.remaining) return true;
    }
    return false;
  });
}

void Book::trade(Subject& incoming, const Order& resting, const MessageContext& context, ReportList& reports) {
  const std::uint32_t quantity = std::min(incoming.remaining, resting.remaining);
  incoming.remaining -= quantity;
  incoming.executed += quantity;
  const Order after = take(resting, quantity, /*is_trade=*/true);
  report(incoming, {Event::Traded, Reason::None, after.price, quantity, after.key, after.remaining}, context, reports);
}

void Book::rest(const Subject& incoming) {
  change_side(incoming.side, [&](auto& side) {
    side.orders.insert({.key = incoming.key,
                        .side = incoming.side,
                        .price = incoming.price,
                        .arrival = reported + 1,
                        .remaining = incoming.remaining,
                        .executed = incoming.executed});
    Level& level = side.levels[incoming.price];
    level.quantity += incoming.remaining;
    level.orders += 1;
  });
}

/// Takes `quantity` from an order, and returns the changed order. Removes the order and its level if they become empty.
Order Book::take(Order order, std::uint32_t quantity, bool is_trade) {
  order.remaining -= quantity;
  order.executed += is_trade ? quantity : 0;
  change_side(order.side, [&](auto& side) {
    Level& level = side.levels.at(order.price);
    level.quantity -= quantity;
    if (order.remaining != 0) {
      side.orders.modify(order.key, [&](Order& stored) { stored = order; });
      return;
    }
    side.orders.erase(order.key);
    if (--level.orders == 0) side.levels.erase(order.price);
  });
  return order;
}

/// Reduces the remaining quantity by up to `by`. Removes the order at zero.
void Book::reduce_order(const Order& order, std::uint32_t by, const MessageContext& context, ReportList& reports) {
  const std::uint32_t quantity = std::min(by, order.remaining);
  const Subject subject = Subject::of(take(order, quantity, /*is_trade=*/false));
  const Event event = subject.remaining == 0 ? Event::Cancelled : Event::Reduced;
  report(subject, {event, Reason::None, subject.price, quantity}, context, reports);
}

void Book::report(const Subject& subject, const EventDetails& what, const MessageContext& context,
                  ReportList& reports) {
  reports.add(ExecutionReport(++reported, context.seq, context.time_ns, subject.key.account, subject.key.order,
                              subject.price, what.price, what.quantity, subject.remaining, subject.executed,
                              what.resting.account, what.resting.order, what.resting_remaining, best_price(Side::Buy),
                              best_price(Side::Sell), what.event, subject.side, subject.kind, what.reason));
}

}  // namespace matching
