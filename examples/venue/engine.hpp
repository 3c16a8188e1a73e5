// SPDX-License-Identifier: Apache-2.0
#pragma once

/// The adapter that lets an actor host the firm's book (docs/guides/existing-code.md).

#include <lockstep/actor.hpp>

#include <bit>
#include <cstdint>
#include <vector>

#include "book.hpp"
#include "venue_generated.h"

namespace venue {

using AccountName = lockstep::FixedString<18>;

struct SavedOrder {
  std::uint64_t id = 0, other = 0;
  std::int64_t price = 0;
  std::uint32_t open = 0;
  firm::Side side = firm::Side::buy;
  AccountName account;
};

/// A fill, or a cancellation if `quantity` is 0.
struct Event {
  std::uint64_t id = 0, maker = 0;
  std::int64_t price = 0;
  std::uint32_t quantity = 0;
  AccountName buyer = {}, seller = {};
};

struct Engine : firm::Listener {
  struct Saved {
    firm::Turnover turnover;
    lockstep::Vector<SavedOrder> orders;
  };
  using Changes = lockstep::Changes<Add, Cancel, CancelAll>;
  static constexpr auto save_mode = lockstep::SaveMode::exact;

  firm::OrderBook book;
  std::vector<Event> events;  ///< Of the last change.

  explicit Engine(const Saved& saved) : book(*this, saved.turnover) {
    for (const SavedOrder& o : saved.orders) book.add(o.id, o.account, o.side, o.price, o.open, o.other);
  }
  void save(Saved& saved) const {
    saved.turnover = book.turnover();
    saved.orders.reserve(book.size());
    book.for_each([&](const firm::Order& o) { saved.orders.push_back(saved_form(o)); });
  }

  const std::vector<Event>& apply(const auto& change) {
    events.clear();
    run(change);
    return events;
  }
  /// The events are hashed as the result of apply(), so this covers only what a save restores.
  [[nodiscard]] std::uint64_t checksum() const {
    return book.size() + std::bit_cast<std::uint64_t>(book.turnover().notional);
  }

  void commit() {
    before_.clear();
    committed_turnover_ = book.turnover();
  }
  void undo() {
    for (; !before_.empty(); before_.pop_back()) {
      const auto& [o, next_id] = before_.back();
      book.erase(o.id);
      if (o.open != 0) book.insert({o.id, std::string(o.account.view()), o.side, o.price, o.open}, o.other, next_id);
    }
    book.set_turnover(committed_turnover_);
  }

 private:
  /// An order and its place before a change. It did not rest if `open` is 0.
  struct Before {
    SavedOrder order;
    std::uint64_t next_id = 0;
  };

  static SavedOrder saved_form(const firm::Order& o) {
    return {o.id, o.other == nullptr ? 0 : o.other->id, o.price, o.open, o.side, o.account};
  }

  void run(const Add& m) {
    const firm::Side side = m.sell() ? firm::Side::sell : firm::Side::buy;
    const bool is_new = !book.contains(m.id());
    book.add(m.id(), m.account()->string_view(), side, m.price(), m.quantity(), m.other());
    if (is_new) before_.emplace_back().order.id = m.id();
  }
  void run(const Cancel& m) { book.cancel(m.id()); }
  void run(const CancelAll& m) { book.cancel_all(m.account()->string_view()); }
  void on_fill(const firm::Order& taker, const firm::Order& maker, std::uint32_t quantity) override {
    const bool buys = taker.side == firm::Side::buy;
    events.push_back(
        {taker.id, maker.id, maker.price, quantity, (buys ? taker : maker).account, (buys ? maker : taker).account});
    before_.push_back({saved_form(maker), firm::OrderBook::next_id(maker)});
    before_.back().order.open += quantity;
  }
  void on_cancel(const firm::Order& order) override {
    events.push_back({.id = order.id});
    before_.push_back({saved_form(order), firm::OrderBook::next_id(order)});
  }

  std::vector<Before> before_;  // Of each order that has changed since commit(), oldest first.
  firm::Turnover committed_turnover_;
};

}  // namespace venue
