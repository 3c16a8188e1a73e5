// SPDX-License-Identifier: Apache-2.0
#pragma once

/// An actor that hosts an existing order book (docs/guides/existing-code.md), and the accounts that settle its fills.

#include <lockstep/actor.hpp>

#include <algorithm>
#include <chrono>
#include <cstdint>
#include <span>
#include <string_view>
#include <vector>

#include "engine.hpp"
#include "venue_generated.h"

namespace venue {

struct Account {
  static constexpr auto name = "venue.Account";
  using Keys = lockstep::StringKeys<18>;
  using Accepts = lockstep::Accepts<Look>;
  using Receives = lockstep::Receives<Settle>;

  std::int64_t shares = 0;
  std::int64_t cash = 0;

  /// A fill is final, so this handler never refuses.
  void on(const Settle& m, lockstep::Context&) {
    shares += m.shares();
    cash += m.cash();
  }

  void on(const Look&, lockstep::Query& q) const { q.reply<Position>(shares, cash); }
};

struct Book {
  static constexpr auto name = "venue.Book";
  using Accepts = lockstep::Accepts<Add, Cancel, CancelAll, Close, Top>;
  using Receives = lockstep::Receives<Continue>;
  using Sends = lockstep::Sends<Settle>;
  using PublicStreams = lockstep::PublicStreams<"feed">;

  static constexpr std::int64_t max_order_value = 1'000'000'000;
  static constexpr std::size_t events_per_handler = 256;

  lockstep::Hosted<Engine> engine;
  lockstep::Ring<Event> unreported;
  lockstep::TimerId timer{};  ///< Fires while there are any.
  lockstep::Stream<1U << 20U, Fill, Cancelled> feed;

  void on(const Add& m, lockstep::Context& cx) {
    if (!AccountName::fits(m.account()->string_view())) return cx.refuse<Rejected>(m.id(), "account name too long");
    if (!lockstep::ref<Account>(m.account()).is_valid()) return cx.refuse<Rejected>(m.id(), "invalid account name");
    if (const char* why = engine->book.check(m.id(), m.price(), m.quantity())) return cx.refuse<Rejected>(m.id(), why);
    if (m.price() > max_order_value / m.quantity()) return cx.refuse<Rejected>(m.id(), "too large");

    // Only the match shows whether the order fills. The refusal then calls Engine::undo().
    const std::vector<Event>& events = engine.apply(cx, m);
    if (m.fill_or_kill() && engine->book.contains(m.id())) return cx.refuse<Rejected>(m.id(), "not filled");
    report(events, cx);
  }

  void on(const Cancel& m, lockstep::Context& cx) {
    if (!engine->book.contains(m.id())) return cx.refuse<Rejected>(m.id(), "unknown");
    report(engine.apply(cx, m), cx);
  }

  void on(const CancelAll& m, lockstep::Context& cx) { report(engine.apply(cx, m), cx); }

  /// No trader waits for a save now. A large book then needs no other one for millions of orders.
  void on(const Close&, lockstep::Context& cx) { engine.save(cx); }

  void on(const Continue&, lockstep::Context& cx) {
    for (std::size_t count = std::min(unreported.size(), events_per_handler); count != 0; --count) {
      report(unreported.peek(0), cx);
      unreported.pop_front();
    }
    if (unreported.empty()) cx.cancel(timer);
  }

  void on(const Top&, lockstep::Query& q) const {
    const firm::OrderBook& book = engine->book;
    q.reply<Best>(book.best_bid(), book.best_ask(), book.bid_quantity(), book.size());
  }

  void invariants(lockstep::Invariants& check) const {
    const firm::OrderBook& book = engine->book;
    std::uint64_t sum = 0;
    book.for_each([&](const firm::Order& order) { sum += order.price == book.best_bid() ? order.open : 0; });
    check("the best bid has the quantity of its orders", book.bid_quantity() == sum, "{} != {}", book.bid_quantity(),
          sum);
  }

 private:
  /// One order can have more fills than a handler may send messages. The others wait, in order, for a timer.
  void report(const std::vector<Event>& events, lockstep::Context& cx) {
    const bool has_timer = !unreported.empty();
    const std::size_t at_once = has_timer ? 0 : std::min(events.size(), events_per_handler);
    for (const Event& event : std::span(events).first(at_once)) report(event, cx);
    for (const Event& event : std::span(events).subspan(at_once)) unreported.push_back(event);
    if (!has_timer && !unreported.empty()) timer = cx.every<Continue>(std::chrono::milliseconds(1));
  }

  void report(const Event& event, lockstep::Context& cx) {
    if (event.quantity == 0) {
      cx.publish<Cancelled>(feed, event.id);
      return;
    }

    const std::int64_t shares = event.quantity;
    cx.publish<Fill>(feed, event.id, event.maker, event.price, event.quantity);
    cx.send<Settle>(lockstep::ref<Account>(event.buyer.view()), shares, -shares * event.price);
    cx.send<Settle>(lockstep::ref<Account>(event.seller.view()), -shares, shares * event.price);
  }
};

}  // namespace venue
