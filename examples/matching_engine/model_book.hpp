// SPDX-License-Identifier: Apache-2.0
#pragma once

/// Reference implementation of Book for tests. It keeps all orders in one vector and sorts them on demand.

#include <algorithm>
#include <cstdint>
#include <vector>

#include "book_message.hpp"

namespace matching {

class ModelBook {
 public:
  struct Resting {
    OrderKey key;
    Side side = Side::Buy;
    Price price = {};
    std::uint64_t remaining = 0;
    std::uint64_t executed = 0;
    std::uint64_t arrival = 0;
  };

  /// Returns one side's orders in price-time priority.
  [[nodiscard]] std::vector<Resting> of(Side side) const {
    std::vector<Resting> orders;
    for (const Resting& order : resting_)
      if (order.side == side) orders.push_back(order);
    std::ranges::sort(orders, [side](const Resting& a, const Resting& b) {
      if (a.price != b.price) return side == Side::Buy ? a.price > b.price : a.price < b.price;
      return a.arrival < b.arrival;
    });
    return orders;
  }
  [[nodiscard]] std::size_t size() const { return resting_.size(); }
  [[nodiscard]] const Resting* find(const OrderKey& key) const {
    const auto at = std::ranges::find(resting_, key, &Resting::key);
    return at == resting_.end() ? nullptr : &*at;
  }

  std::vector<ExecutionReport> apply(const BookMessage& message, const MessageContext& context) {
    reports_.clear();
    context_ = context;
    switch (message.kind) {
      case BookMessage::Kind::enter:
        enter(message.entry);
        break;
      case BookMessage::Kind::cancel:
        reduce_order(message.entry.key, largest_quantity, 0);
        break;
      case BookMessage::Kind::reduce:
        reduce_order(message.entry.key, message.by, message.by);
        break;
      case BookMessage::Kind::execute:
        execute(message.entry.key, message.by);
        break;
      case BookMessage::Kind::halt:
      case BookMessage::Kind::resume:
        halted_ = message.kind == BookMessage::Kind::halt;
        report({}, OrderKind::Limit, halted_ ? Event::Halted : Event::Resumed, Reason::None, {}, 0);
        break;
    }
    return reports_;
  }

 private:
  static bool accepts(const Entry& entry, Price price) {
    if (entry.kind == OrderKind::Market) return true;
    return entry.side == Side::Buy ? price <= entry.price : price >= entry.price;
  }

  Reason validate(const Entry& entry) const {
    if (entry.side != Side::Buy && entry.side != Side::Sell) return Reason::BadSide;
    if (static_cast<unsigned>(entry.kind) > 3) return Reason::BadKind;
    if (entry.kind != OrderKind::Market && (entry.price <= Price() || entry.price > largest_price))
      return Reason::BadPrice;
    if (entry.quantity < 1 || entry.quantity > largest_quantity) return Reason::BadQuantity;
    if (halted_) return Reason::TradingHalted;
    if (find(entry.key) != nullptr) return Reason::DuplicateOrder;
    if (entry.kind == OrderKind::Limit && resting_.size() == max_orders) return Reason::BookFull;
    if (entry.kind != OrderKind::FillOrKill) return Reason::None;
    std::uint64_t available = 0;
    std::uint64_t orders = 0;
    for (const Resting& order : of(opposite(entry.side)))
      if (accepts(entry, order.price) && orders++ < max_trades) available += order.remaining;
    return available >= entry.quantity ? Reason::None : Reason::NotFillable;
  }

  void enter(const Entry& entry) {
    Resting incoming{entry.key, entry.side, entry.price, entry.quantity, 0, context_.seq};
    Reason why = validate(entry);
    if (why != Reason::None) {
      incoming.remaining = 0;
      return report(incoming, entry.kind, Event::Refused, why, entry.price, entry.quantity);
    }
    std::uint32_t trades = 0;
    for (const Resting& contra : of(opposite(entry.side))) {
      if (incoming.remaining == 0 || trades == max_trades || !accepts(entry, contra.price)) break;
      trade(incoming, entry.kind, contra.key);
      ++trades;
    }
    const std::uint64_t left = incoming.remaining;
    if (left == 0) return;
    if (entry.kind == OrderKind::Limit && trades < max_trades) {
      resting_.push_back(incoming);
      return report(incoming, entry.kind, Event::Entered, Reason::None, entry.price, left);
    }
    incoming.remaining = 0;
    why = trades < max_trades ? Reason::NothingToTrade : Reason::TooManyTrades;
    report(incoming, entry.kind, Event::Cancelled, why, entry.price, left);
  }

  void trade(Resting& incoming, OrderKind kind, const OrderKey& with) {
    const auto contra = std::ranges::find(resting_, with, &Resting::key);
    const std::uint64_t quantity = std::min(incoming.remaining, contra->remaining);
    incoming.remaining -= quantity;
    incoming.executed += quantity;
    contra->remaining -= quantity;
    contra->executed += quantity;
    const Resting after = *contra;
    if (after.remaining == 0) resting_.erase(contra);
    report(incoming, kind, Event::Traded, Reason::None, after.price, quantity, after.key, after.remaining);
  }

  void execute(const OrderKey& key, std::uint32_t quantity) {
    const Resting* const order = find(key);
    if (order == nullptr || quantity == 0) return reduce_order(key, quantity, quantity);
    Resting counterparty{{}, opposite(order->side), order->price, std::min<std::uint64_t>(quantity, order->remaining)};
    trade(counterparty, OrderKind::ImmediateOrCancel, key);
  }

  void reduce_order(const OrderKey& key, std::uint32_t by, std::uint32_t asked) {
    const auto at = std::ranges::find(resting_, key, &Resting::key);
    if (at == resting_.end())
      return report({.key = key}, OrderKind::Limit, Event::Refused, Reason::UnknownOrder, {}, asked);
    if (by == 0) return report(*at, OrderKind::Limit, Event::Refused, Reason::BadQuantity, at->price, 0);
    const std::uint64_t quantity = std::min<std::uint64_t>(by, at->remaining);
    at->remaining -= quantity;
    const Resting after = *at;
    if (after.remaining == 0) resting_.erase(at);
    report(after, OrderKind::Limit, after.remaining == 0 ? Event::Cancelled : Event::Reduced, Reason::None, after.price,
           quantity);
  }

  void report(const Resting& subject, OrderKind kind, Event event, Reason reason, Price price, std::uint64_t quantity,
              const OrderKey& contra = {}, std::uint64_t contra_remaining = 0) {
    Price bid;
    Price ask;
    for (const Resting& order : resting_) {
      if (order.side == Side::Buy) bid = std::max(bid, order.price);
      if (order.side == Side::Sell) ask = ask == Price() ? order.price : std::min(ask, order.price);
    }
    reports_.emplace_back(++reported_, context_.seq, context_.time_ns, subject.key.account, subject.key.order,
                          subject.price, price, quantity, subject.remaining, subject.executed, contra.account,
                          contra.order, contra_remaining, bid, ask, event, subject.side, kind, reason);
  }

  std::vector<Resting> resting_;
  std::vector<ExecutionReport> reports_;
  MessageContext context_;
  std::uint64_t reported_ = 0;
  bool halted_ = false;
};

}  // namespace matching
