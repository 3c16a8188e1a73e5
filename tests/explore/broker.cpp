// SPDX-License-Identifier: Apache-2.0
#include <lockstep/actor.hpp>
#include <lockstep/run.hpp>

#include "broker_generated.h"
#include "planted.hpp"

namespace broker {

/// Approves an order unless it is too large for the firm.
struct Risk {
  static constexpr auto name = "broker.Risk";
  using Receives = lockstep::Receives<Check>;

  void on(const Check& m, lockstep::Context& cx) { cx.answer<Checked>({.approved = m.cost() <= 500}); }
};

struct Order {
  std::uint32_t price = 0;
  std::uint32_t quantity = 0;
  bool is_approved = false;

  [[nodiscard]] lockstep::Int128 cost() const { return lockstep::Int128{price} * quantity; }
};

struct Trader {
  static constexpr auto name = "broker.Trader";
  static constexpr std::int64_t credit_line = 100'000;
  using Accepts = lockstep::Accepts<Place, Cancel, Amend>;
  using Calls = lockstep::Calls<lockstep::Call<Check, Checked>>;

  std::int64_t available = credit_line;
  lockstep::Map<std::uint64_t, Order> orders;

  void on(const Place& m, lockstep::Context& cx) {
    const Order order{m.price(), m.quantity()};
    const lockstep::Int128 cost = has_bug("overflow") ? m.price() * m.quantity() : order.cost();
    if (orders.contains(m.order())) return cx.refuse<Denied>("the order exists");
    if (cost == 0 || cost > available) return cx.refuse<Denied>("not enough credit");
    available -= static_cast<std::int64_t>(cost);
    orders[m.order()] = order;
    cx.call<Check>(lockstep::ref<Risk>(0), {.order = m.order(), .cost = static_cast<std::int64_t>(cost)});
  }

  void answered(const Check& m, const Checked& answer, lockstep::Context& cx) {
    if (!answer.approved()) return failed(m, lockstep::TrapKind::refused, cx);
    if (Order* order = orders.get_if(m.order())) order->is_approved = true;
    cx.reply<Credit>(available);
  }

  void failed(const Check& m, lockstep::TrapKind, lockstep::Context& cx) {
    available += m.cost();  // With cancel_race, a Cancel may already have returned this credit.
    orders.erase(m.order());
    cx.reply<Denied>("the risk check failed");
  }

  void on(const Cancel& m, lockstep::Context& cx) {
    const Order* order = orders.get_if(m.order());
    if (order == nullptr) return cx.refuse<Denied>("no such order");
    if (!order->is_approved && !has_bug("cancel_race")) return cx.refuse<Denied>("the order is being checked");
    available += static_cast<std::int64_t>(order->cost());
    orders.erase(m.order());
    cx.reply<Credit>(available);
  }

  /// Reduces an order.
  void on(const Amend& m, lockstep::Context& cx) {
    Order* order = orders.get_if(m.order());
    if (order == nullptr || !order->is_approved) return cx.refuse<Denied>("no such order");
    if (m.quantity() >= order->quantity) return cx.refuse<Denied>("an order can only shrink");
    available += std::int64_t{order->price} * (order->quantity - m.quantity());
    if (m.quantity() != 0) {
      order->quantity = m.quantity();
    } else if (!has_bug("amend_to_zero")) {
      orders.erase(m.order());
    }
    cx.reply<Credit>(available);
  }

  void invariants(lockstep::Invariants& check) const {
    lockstep::Int128 total = available;
    for (const auto& [id, order] : orders) total += order.cost();
    check("credit is conserved", total == credit_line, "the trader has {} of {}", total, credit_line);
  }
};

}  // namespace broker

int main(int argc, char** argv) {
  return lockstep::run<broker::Trader, broker::Risk>(argc, argv);
}
