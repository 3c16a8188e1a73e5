// SPDX-License-Identifier: Apache-2.0
#pragma once

/// The adapter that lets an actor host the firm's book (docs/guides/existing-code.md).

#include <lockstep/actor.hpp>

#include <cstdint>
#include <vector>

#include "book.hpp"
#include "venue_generated.h"

namespace venue {

using Account = lockstep::FixedString<18>;

struct SavedOrder {
  std::uint64_t id = 0, other = 0;
  std::int64_t price = 0;
  std::uint32_t open = 0;
  firm::Side side = firm::Side::buy;
  Account account;
};

/// A fill, or a cancellation if `quantity` is 0.
struct Event {
  std::uint64_t id = 0, maker = 0;
  std::int64_t price = 0;
  std::uint32_t quantity = 0;
};

struct Engine : firm::Listener {
  struct Saved {
    firm::Turnover turnover;
    lockstep::Vector<SavedOrder> orders;
  };
  using Changes = lockstep::Changes<Add, Cancel, CancelAll>;

  firm::OrderBook book;
  std::vector<Event> events;  ///< Of the last change.

  explicit Engine(const Saved& saved) : book(*this, saved.turnover) {
    for (const SavedOrder& o : saved.orders) book.add(o.id, o.account, o.side, o.price, o.open, o.other);
  }
  void save(Saved& saved) const {
    saved.turnover = book.turnover();
    saved.orders.reserve(book.size());
    book.for_each([&](const firm::Order& o) {
      saved.orders.push_back({o.id, o.other == nullptr ? 0 : o.other->id, o.price, o.open, o.side, o.account});
    });
  }

  const std::vector<Event>& apply(const auto& change) {
    events.clear();
    run(change);
    return events;
  }
  [[nodiscard]] std::uint64_t checksum() const {
    std::uint64_t sum = book.size();
    for (const Event& event : events) sum = 31 * sum + event.id + 7 * event.maker + event.quantity;
    return sum;
  }

 private:
  void run(const Add& m) {
    const firm::Side side = m.sell() ? firm::Side::sell : firm::Side::buy;
    book.add(m.id(), m.account()->string_view(), side, m.price(), m.quantity(), m.other());
  }
  void run(const Cancel& m) { book.cancel(m.id()); }
  void run(const CancelAll& m) { book.cancel_all(m.account()->string_view()); }
  void on_fill(const firm::Order& taker, const firm::Order& maker, std::uint32_t quantity) override {
    events.push_back({taker.id, maker.id, maker.price, quantity});
  }
  void on_cancel(const firm::Order& order) override { events.push_back({.id = order.id}); }
};

}  // namespace venue
