// SPDX-License-Identifier: Apache-2.0
#pragma once

/// An actor that hosts an existing order book (docs/guides/existing-code.md). Each handler checks its request before it
/// applies it, because a later refusal would make the node rebuild the book.

#include <lockstep/actor.hpp>

#include <cstdint>
#include <string_view>

#include "engine.hpp"
#include "venue_bfbs_generated.h"
#include "venue_generated.h"

namespace venue {

struct Book {
  static constexpr auto name = "venue.Book";
  using Accepts = lockstep::Accepts<Add, Cancel, CancelAll, Top>;
  using PublicStreams = lockstep::PublicStreams<"feed">;
  using Schema = AddBinarySchema;

  lockstep::Hosted<Engine> engine;
  lockstep::Stream<1U << 20U, Fill, Cancelled> feed;

  void on(const Add& m, lockstep::Context& cx) {
    if (lockstep::is_user(cx.principal())) return cx.refuse<Rejected>(m.id(), "not allowed");
    if (!Account::fits(m.account()->string_view())) return cx.refuse<Rejected>(m.id(), "account name too long");
    if (const char* why = engine->book.check(m.id(), m.price(), m.quantity())) return cx.refuse<Rejected>(m.id(), why);
    apply_and_publish(m, cx);
  }

  void on(const Cancel& m, lockstep::Context& cx) {
    if (lockstep::is_user(cx.principal())) return cx.refuse<Rejected>(m.id(), "not allowed");
    if (!engine->book.contains(m.id())) return cx.refuse<Rejected>(m.id(), "unknown");
    apply_and_publish(m, cx);
  }

  void on(const CancelAll& m, lockstep::Context& cx) {
    if (lockstep::is_user(cx.principal())) return cx.refuse<Rejected>(0U, "not allowed");
    apply_and_publish(m, cx);
  }

  void on(const Top&, lockstep::Query& q) const {
    if (lockstep::is_user(q.principal())) return q.refuse<Rejected>(0U, "not allowed");
    const firm::OrderBook& book = engine->book;
    q.reply<Best>(book.best_bid(), book.best_ask(), book.bid_quantity(), book.size());
  }

  bool may_read(std::string_view, const lockstep::Query& q) const { return !lockstep::is_user(q.principal()); }

  void invariants(lockstep::Invariants& check) const {
    const firm::OrderBook& book = engine->book;
    std::uint64_t sum = 0;
    book.for_each([&](const firm::Order& order) { sum += order.price == book.best_bid() ? order.open : 0; });
    check("the best bid has the quantity of its orders", book.bid_quantity() == sum, "{} != {}", book.bid_quantity(),
          sum);
  }

 private:
  void apply_and_publish(const auto& change, lockstep::Context& cx) {
    for (const Event& event : engine.apply(cx, change)) {
      if (event.quantity == 0) {
        cx.publish<Cancelled>(feed, event.id);
      } else {
        cx.publish<Fill>(feed, event.id, event.maker, event.price, event.quantity);
      }
    }
  }
};

}  // namespace venue
