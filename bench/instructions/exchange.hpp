// SPDX-License-Identifier: Apache-2.0
#pragma once

/// An exchange with one actor for each account and each order book. It stands for ordinary application code, so do not
/// tune it. A book reserves an order's value in the account, matches the order, and keeps the rest until it expires.

#include <lockstep/actor.hpp>

#include <algorithm>
#include <chrono>
#include <cstdint>
#include <stdexcept>

#include "exchange_generated.h"

namespace exchange {

using lockstep::Context;

struct Account {
  static constexpr auto name = "exchange.Account";
  using Accepts = lockstep::Accepts<Fund>;
  using Receives = lockstep::Receives<Reserve, Release, Fill>;

  std::int64_t cash = 0;
  std::int64_t reserved = 0;
  lockstep::Map<std::uint64_t, std::int64_t> reservations;  // By order.
  lockstep::Map<std::uint64_t, std::int64_t> positions;     // By book.
  lockstep::String last_filled;

  void on(const Fund& m, Context& cx) {
    cash += m.amount();
    cx.reply<Funded>(cash);
  }

  void on(const Reserve& m, Context& cx) {
    if (cash - reserved < m.amount()) return cx.answer<Reserved>(false);
    reserved += m.amount();
    reservations[m.order()] = m.amount();
    cx.answer<Reserved>(true);
  }

  void on(const Release& m, Context&) { release(m.order()); }

  void on(const Fill& m, Context&) {
    cash -= m.shares() * m.price();
    positions[m.book()] += m.shares();
    last_filled = m.reference()->string_view();
    if (m.is_last()) release(m.order());
  }

 private:
  void release(std::uint64_t order) {
    reserved -= reservations.get(order, 0);
    reservations.erase(order);
  }
};

struct Order {
  std::uint64_t account = 0;
  Side side = Side::Buy;
  std::int64_t price = 0;
  std::int64_t unfilled = 0;
  std::uint64_t arrival = 0;  ///< The order's key in its price level, or 0 until it rests in the book.
  lockstep::TimerId expiry = lockstep::TimerId::none;
  lockstep::String reference;
};

struct Book {
  static constexpr auto name = "exchange.Book";
  using Accepts = lockstep::Accepts<Place, Cancel, Audit>;
  using Receives = lockstep::Receives<Expire>;
  using Sends = lockstep::Sends<Release, Fill>;
  using Calls = lockstep::Calls<lockstep::Call<Reserve, Reserved>>;

  /// Order ids by rank() and then by arrival.
  using Levels = lockstep::Map<std::int64_t, lockstep::Map<std::uint64_t, std::uint64_t>>;

  lockstep::Map<std::uint64_t, Order> orders;
  Levels bids;
  Levels asks;
  std::uint64_t arrivals = 0;
  std::uint64_t trades = 0;  // This count and the next two restart at each Audit.
  std::uint64_t cancellations = 0;
  std::uint64_t expiries = 0;

  void on(const Place& m, Context& cx) {
    if (orders.contains(m.order())) return cx.reply<Refused>(m.order(), "duplicate order id");
    Order& order = orders[m.order()];
    order.account = m.account();
    order.side = m.side();
    order.price = m.price();
    order.unfilled = m.quantity();
    order.reference = m.reference()->string_view();
    order.expiry = cx.after<Expire>(std::chrono::milliseconds(m.lifetime_ms()), m.order());
    cx.call<Reserve>(lockstep::ref<Account>(m.account()), m.order(), m.price() * m.quantity());
  }

  void answered(const Reserve& m, const Reserved& answer, Context& cx) {
    Order* order = orders.get_if(m.order());
    if (order == nullptr) return cx.reply<Refused>(m.order(), "the order was cancelled");
    if (!answer.granted()) {
      remove(m.order(), cx);
      return cx.reply<Refused>(m.order(), "insufficient funds");
    }
    const std::int64_t quantity = order->unfilled;
    match(m.order(), *order, cx);
    cx.reply<Placed>(m.order(), quantity - order->unfilled, order->reference.view());
    if (order->unfilled == 0) return remove(m.order(), cx);
    order->arrival = ++arrivals;
    levels(order->side)[rank(*order)][order->arrival] = m.order();
  }

  void failed(const Reserve& m, lockstep::TrapKind, Context& cx) {
    if (orders.contains(m.order())) remove(m.order(), cx);
    cx.reply<Refused>(m.order(), "the account failed");
  }

  void on(const Cancel& m, Context& cx) {
    const Order* order = orders.peek(m.order());
    if (order == nullptr) return cx.reply<Refused>(m.order(), "unknown order");
    cx.reply<Cancelled>(m.order(), order->unfilled);
    withdraw(m.order(), cx);
    ++cancellations;
  }

  void on(const Expire& m, Context& cx) {
    withdraw(m.order(), cx);
    ++expiries;
  }

  /// Traps unless enough orders have traded, been cancelled and expired since the previous Audit.
  void on(const Audit& m, Context&) {
    if (std::min({trades, cancellations, expiries}) < m.minimum())
      throw std::runtime_error("the book had too few trades, cancellations or expiries");
    trades = cancellations = expiries = 0;
  }

 private:
  /// Returns the key of the order's price level. The best price of each side has the lowest key.
  static std::int64_t rank(const Order& order) { return order.side == Side::Buy ? -order.price : order.price; }

  Levels& levels(Side side) { return side == Side::Buy ? bids : asks; }

  void match(std::uint64_t id, Order& order, Context& cx) {
    Levels& opposite = levels(order.side == Side::Buy ? Side::Sell : Side::Buy);
    while (order.unfilled > 0 && !opposite.empty() && opposite.begin()->first <= -rank(order)) {
      const std::uint64_t resting_id = opposite.begin()->second.begin()->second;
      Order& resting = orders.at(resting_id);
      const std::int64_t quantity = std::min(order.unfilled, resting.unfilled);
      fill(id, order, quantity, resting.price, cx);
      fill(resting_id, resting, quantity, resting.price, cx);
      if (resting.unfilled == 0) remove(resting_id, cx);
      ++trades;
    }
  }

  static void fill(std::uint64_t id, Order& order, std::int64_t quantity, std::int64_t price, Context& cx) {
    order.unfilled -= quantity;
    cx.send<Fill>(lockstep::ref<Account>(order.account), id, cx.self().key,
                  order.side == Side::Buy ? quantity : -quantity, price, order.unfilled == 0, order.reference.view());
  }

  void withdraw(std::uint64_t id, Context& cx) {
    cx.send<Release>(lockstep::ref<Account>(orders.at(id).account), id);
    remove(id, cx);
  }

  void remove(std::uint64_t id, Context& cx) {
    const Order& order = orders.at(id);
    cx.cancel(order.expiry);
    if (order.arrival != 0) {
      auto& level = levels(order.side).at(rank(order));
      level.erase(order.arrival);
      if (level.empty()) levels(order.side).erase(rank(order));
    }
    orders.erase(id);
  }
};

}  // namespace exchange
