// SPDX-License-Identifier: Apache-2.0
// The book of examples/venue with frequent saves, in two releases (plant.sed) and with optional faults (faults.hpp).
#include <lockstep/run.hpp>

#include <cstdint>
#include <cstdlib>
#include <stdexcept>
#include <vector>

#include "cache.hpp"
#include "hosted_generated.h"
#include "planted_engine.hpp"

namespace hosted {

struct Engine : venue::Engine {
  using venue::Engine::Engine;
  static constexpr int changes_per_save = 16;
};

struct Book {
  static constexpr auto name = "hosted.Book";
  using Accepts = lockstep::Accepts<venue::Add, venue::Cancel, venue::CancelAll, venue::Top, AddThenRefuse, AddThenTrap,
                                    Stop, ListOrders>;

  lockstep::Hosted<Engine> engine;

  void on(const venue::Add& m, lockstep::Context& cx) {
    if (!venue::AccountName::fits(m.account()->string_view())) return cx.refuse<venue::Rejected>(m.id(), "invalid");
    engine.apply(cx, m);
  }
  void on(const venue::Cancel& m, lockstep::Context& cx) {
    engine.apply(cx, m);
    if (fault == "change_outside_apply")
      engine->book.for_each([](const firm::Order& order) { (*order.place)->open += 1; });
  }
  void on(const venue::CancelAll& m, lockstep::Context& cx) { engine.apply(cx, m); }

  void on(const AddThenRefuse& m, lockstep::Context& cx) {
    engine.apply<venue::Add>(cx, m.id(), "undone", false, m.price(), 1U, 0U, false);
    cx.refuse<venue::Rejected>(m.id(), "refused after apply");
  }
  void on(const AddThenTrap& m, lockstep::Context& cx) {
    engine.apply<venue::Add>(cx, m.id(), "undone", false, m.price(), 1U, 0U, false);
    throw std::runtime_error("trapped after apply");
  }
  void on(const Stop&, lockstep::Context& cx) { cx.stop(); }

  void on(const venue::Top&, lockstep::Query& q) const {
    const firm::OrderBook& book = engine->book;
    q.reply<venue::Best>(book.best_bid(), book.best_ask(), book.bid_quantity(), book.size());
  }
  void on(const ListOrders&, lockstep::Query& q) const {
    std::vector<std::uint64_t> ids;
    std::vector<std::uint32_t> open;
    engine->book.for_each([&](const firm::Order& order) {
      ids.push_back(order.id);
      open.push_back(order.open);
    });
    q.reply<Orders>(ids, open, engine->book.turnover().volume);
  }

  void invariants(lockstep::Invariants& check) const {
    const firm::OrderBook& book = engine->book;
    std::uint64_t sum = 0;
    book.for_each([&](const firm::Order& order) { sum += order.price == book.best_bid() ? order.open : 0; });
    check("the best bid has the quantity of its orders", book.bid_quantity() == sum, "{} != {}", book.bid_quantity(),
          sum);
  }
};

}  // namespace hosted

int main(int argc, char** argv) {
  const lockstep::Program program{.release = HOSTED_RELEASE};
  // `explore` would fill the memory with a Cache.
  if (std::getenv("HOSTED_ONLY_BOOK") != nullptr) return lockstep::run<hosted::Book>(argc, argv, program);
  return lockstep::run<hosted::Book, hosted::Cache>(argc, argv, program);
}
