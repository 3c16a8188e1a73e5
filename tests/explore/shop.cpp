// SPDX-License-Identifier: Apache-2.0
/// A shop with stock, orders, payments and refunds. An unpaid order expires after 15 minutes.

#include <lockstep/actor.hpp>
#include <lockstep/run.hpp>

#include "planted.hpp"
#include "shop_generated.h"

namespace shop {

struct Customer {
  static constexpr auto name = "shop.Customer";
  using Accepts = lockstep::Accepts<Deposit>;
  using Receives = lockstep::Receives<Charge, Refund>;
  using Creates = lockstep::Creates<Deposit>;

  std::uint64_t deposited = 0;
  std::uint64_t cents = 0;

  void on(const Deposit& m, lockstep::Context& cx) {
    deposited += m.cents();
    cents += m.cents();
    cx.reply<Done>();
  }
  void on(const Charge& m, lockstep::Context& cx) {
    const bool paid = cents >= m.cents();
    if (paid) cents -= m.cents();
    cx.answer<Charged>(paid);
  }
  void on(const Refund& m, lockstep::Context& cx) {
    cents += m.cents();
    cx.answer<Refunded>();
  }
};

struct Shop {
  static constexpr auto name = "shop.Shop";
  using Keys = lockstep::Keys<1, 10>;
  using Accepts = lockstep::Accepts<Restock, Place, Pay, Return, Cancel, Ship>;
  using Receives = lockstep::Receives<Expire>;
  using Calls = lockstep::Calls<lockstep::Call<Charge, Charged>, lockstep::Call<Refund, Refunded>>;
  using Creates = lockstep::Creates<Restock>;

  enum class Stage : std::uint32_t { placed, paying, paid, refunding, shipped, closed };
  struct Product {
    std::uint64_t received = 0, available = 0;
    std::uint32_t price = 0;
  };
  struct Order {
    std::uint64_t customer = 0, total = 0, charged = 0, refunded = 0;
    lockstep::Time deadline = {};
    std::uint32_t product = 0, price = 0, units = 0;
    std::uint32_t held = 0;  // The units that are not back in stock.
    Stage stage = Stage::placed;
  };

  lockstep::Map<std::uint32_t, Product> products;
  lockstep::Map<std::uint64_t, Order> orders;
  std::uint64_t next_order = 1;

  void on(const Restock& m, lockstep::Context& cx) {
    if (m.price() == 0) return cx.refuse<Refused>(Reason::Invalid);
    Product& product = products[m.product()];
    product.received += m.units();
    product.available += m.units();
    product.price = m.price();
    cx.reply<Done>();
  }
  void on(const Place& m, lockstep::Context& cx) {
    Product* product = products.get_if(m.product());
    if (product == nullptr || m.units() == 0) return cx.refuse<Refused>(Reason::Invalid);
    if (product->available < m.units()) return cx.refuse<Refused>(Reason::OutOfStock);
    product->available -= m.units();
    const std::uint64_t total =
        has_bug("total_overflows") ? product->price * m.units() : std::uint64_t{product->price} * m.units();
    const std::uint64_t id = next_order++;
    const lockstep::Time deadline = cx.now() + std::chrono::minutes(15);
    orders[id] = {.customer = m.customer(),
                  .total = total,
                  .deadline = deadline,
                  .product = m.product(),
                  .price = product->price,
                  .units = m.units(),
                  .held = m.units()};
    cx.at<Expire>(deadline, id);
    cx.reply<Placed>(id, total);
  }
  void on(const Expire& m, lockstep::Context&) {
    Order& order = orders.at(m.order());
    const bool unpaid =
        order.stage == Stage::placed || (has_bug("expires_while_paying") && order.stage == Stage::paying);
    if (unpaid) close(order);
  }

  void on(const Pay& m, lockstep::Context& cx) {
    Order* order = orders.get_if(m.order());
    if (order == nullptr || order->stage != Stage::placed) return cx.refuse<Refused>(Reason::WrongStage);
    order->stage = Stage::paying;
    cx.call<Charge>(lockstep::ref<Customer>(order->customer), m.order(), order->total);
  }
  void answered(const Charge& m, const Charged& answer, lockstep::Context& cx) {
    Order& order = orders.at(m.order());
    if (!answer.paid()) return decline(order, cx);
    order.charged = m.cents();
    order.stage = Stage::paid;
    cx.reply<Done>();
  }
  void failed(const Charge& m, lockstep::TrapKind, lockstep::Context& cx) { decline(orders.at(m.order()), cx); }

  void on(const Ship& m, lockstep::Context& cx) {
    Order* order = orders.get_if(m.order());
    if (order == nullptr || order->stage != Stage::paid) return cx.refuse<Refused>(Reason::WrongStage);
    order->stage = Stage::shipped;
    cx.reply<Done>();
  }
  // Removes some units from a paid order before it is shipped.
  void on(const Return& m, lockstep::Context& cx) {
    Order* order = orders.get_if(m.order());
    if (order == nullptr || order->stage != Stage::paid) return cx.refuse<Refused>(Reason::WrongStage);
    if (m.units() == 0 || m.units() > order->held) return cx.refuse<Refused>(Reason::Invalid);
    order->stage = Stage::refunding;
    cx.call<Refund>(lockstep::ref<Customer>(order->customer), m.order(), m.units(),
                    std::uint64_t{order->price} * m.units());
  }
  void on(const Cancel& m, lockstep::Context& cx) {
    Order* order = orders.get_if(m.order());
    if (order != nullptr && order->stage == Stage::placed) {
      close(*order);
      return cx.reply<Done>();
    }
    if (order == nullptr || order->stage != Stage::paid) return cx.refuse<Refused>(Reason::WrongStage);
    order->stage = Stage::refunding;
    const std::uint64_t cents =
        has_bug("cancel_refunds_returned_units") ? order->charged : order->charged - order->refunded;
    cx.call<Refund>(lockstep::ref<Customer>(order->customer), m.order(), static_cast<std::uint16_t>(order->held),
                    cents);
  }
  void answered(const Refund& m, const Refunded&, lockstep::Context& cx) {
    Order& order = orders.at(m.order());
    order.refunded += m.cents();
    order.held -= m.units();
    products.at(order.product).available += m.units();
    order.stage = order.held == 0 ? Stage::closed : Stage::paid;
    cx.reply<Done>();
  }
  void failed(const Refund& m, lockstep::TrapKind, lockstep::Context& cx) {
    orders.at(m.order()).stage = Stage::paid;
    cx.reply<Refused>(Reason::Declined);
  }

  void decline(Order& order, lockstep::Context& cx) {
    order.stage = Stage::placed;
    if (cx.now() >= order.deadline) close(order);
    cx.reply<Refused>(Reason::Declined);
  }
  void close(Order& order) {
    products.at(order.product).available += order.held;
    order.held = 0;
    order.stage = Stage::closed;
  }

  void invariants(lockstep::Invariants& check) const {
    for (const auto& [id, order] : orders) {
      check("refunds do not exceed the payment", order.refunded <= order.charged, "order {}: {} of {}", id,
            order.refunded, order.charged);
      check("the total is price times units", lockstep::Int128{order.price} * order.units == order.total, "order {}",
            id);
      check("a paid order holds stock", order.stage != Stage::paid || order.held > 0, "order {}", id);
    }
    for (const auto& [id, product] : products) {
      lockstep::Int128 units = product.available;
      for (const auto& [order_id, order] : orders) units += order.product == id ? order.held : 0;
      check("stock is conserved", units == product.received, "product {}: {} of {}", id, units, product.received);
    }
  }
  static void idle_invariants(lockstep::GlobalInvariants& check) {
    lockstep::Int128 spent = 0, earned = 0;
    check.for_each<Customer>(
        [&](const Customer& customer) { spent += lockstep::Int128{customer.deposited} - customer.cents; });
    check.for_each<Shop>([&](const Shop& store) {
      for (const auto& [id, order] : store.orders) earned += lockstep::Int128{order.charged} - order.refunded;
    });
    check("money is conserved", spent == earned, "customers spent {} and shops earned {}", spent, earned);
  }
};

}  // namespace shop

extern "C" int shop_main(int argc, char** argv) {
  return lockstep::run<shop::Customer, shop::Shop>(argc, argv);
}
