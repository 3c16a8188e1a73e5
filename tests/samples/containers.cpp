// SPDX-License-Identifier: Apache-2.0
/// The samples of the pages on containers and lint. samples_test.py compiles this file.

#include <lockstep/actor.hpp>

#include <algorithm>
#include <array>
#include <vector>

#include "samples_generated.h"

namespace samples::containers {

struct Accounts {
  lockstep::Map<std::uint64_t, std::int64_t> accounts;  // A field of the actor.

  void use() {
    auto& from = accounts[20];
    auto& to = accounts[5];
    from -= 40;
    to += 40;
  }
};

struct Holding {
  std::uint64_t account = 0;
  lockstep::String symbol;
  auto operator<=>(const Holding&) const = default;
};

struct Holdings {
  lockstep::Map<Holding, std::int64_t> shares;  // shares[{7, "AAPL"}] += 100;
};

struct Order {
  std::uint64_t id = 0;
  lockstep::String account;
  lockstep::Fixed<2> price;
  std::uint32_t quantity = 0;
};

struct Bids {
  lockstep::Table<&Order::id, lockstep::Index<"account", &Order::account>,
                  lockstep::Index<"priority", lockstep::descending<&Order::price>>>
      bids;  // A field of the actor.

  void use(lockstep::Fixed<2> price, lockstep::Fixed<2>& reserved) {
    bids.insert({.id = 7, .account = "alice", .price = price, .quantity = 10});
    for (const Order& order : bids.by<"account">().equal_range("alice")) reserved += order.price * order.quantity;
    bids.modify(bids.by<"priority">().front().id, [](Order& best) { best.quantity -= 1; });
  }
};

struct Line {
  std::uint64_t order = 0;
  std::uint32_t number = 0;
  std::uint32_t quantity = 0;
};

struct Lines {
  lockstep::Table<lockstep::primary_key<&Line::order, &Line::number>> lines;  // A field of the actor.

  void use() {
    lines.insert({.order = 7, .number = 1, .quantity = 10});
    for (auto line = lines.lower_bound({7, 0}); line != lines.end() && line->order == 7; ++line)
      lines.modify(line, [](Line& row) { row.quantity = 0; });
  }
};

struct Listing {
  lockstep::FixedString<8> symbol;  // A field of the actor.

  void use(const Ticker& m, lockstep::Context& cx) {
    if (!symbol.fits(m.symbol())) return cx.refuse<Refused>(Reason::SymbolTooLong);
    symbol = m.symbol();
  }
};

void compute_tax() {
  using Money = lockstep::Fixed<2>;
  const Money total = *Money::parse("19.99") * 3;
  const Money tax = total.times(lockstep::Fixed<4>::of_units(725), lockstep::Rounding::half_even);  // 7.25%.
}

void share_money() {
  using Money = lockstep::Fixed<2>;
  const Money refund = Money::of(120).times_ratio(11, 30, lockstep::Rounding::floor);  // 44.00.
  const std::vector<Money> parts = Money::of(1).split(std::array{1, 1, 1});            // 0.34, 0.33 and 0.33.
}

struct Savings {
  lockstep::Map<std::uint64_t, std::int64_t> accounts;
  lockstep::Cursor<std::uint64_t> cursor;  // A field of the actor. Its parameter is the map's key type.

  static void add_interest(std::uint64_t /*account*/, std::int64_t& balance) { balance += balance / 100; }

  void on(const Accrue&, lockstep::Context& cx) {
    const bool done = accounts.sweep(cursor, 1000, add_interest);
    if (!done) cx.after<Accrue>(std::chrono::milliseconds(1));
  }
};

void sort_by_id(std::vector<Order>& orders) {
  // lockstep-lint: allow unstable-sort: order IDs are unique
  std::ranges::sort(orders, {}, &Order::id);
}

}  // namespace samples::containers
