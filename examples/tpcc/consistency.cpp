// SPDX-License-Identifier: Apache-2.0
// The consistency conditions of TPC-C (clause 3.3.2) as invariants, with the numbers of the specification. Number 11
// holds only until the first delivery, and is left out.

#include <map>
#include <tuple>
#include <utility>

#include "warehouse.hpp"

namespace tpcc {
namespace {

/// What the rows of one district add up to.
struct DistrictSums {
  Money paid;
  Id last_order = 0;
  Id first_new_order = 0;
  Id last_new_order = 0;
  std::uint64_t new_orders = 0;
  std::uint64_t declared_lines = 0;
  std::uint64_t lines = 0;
};

void check_districts(const Warehouse& warehouse, lockstep::Invariants& check) {
  std::map<Id, DistrictSums> sums;
  for (const auto& [number, row] : warehouse.history) sums[row.district].paid += row.amount;
  for (const OrderLine& line : warehouse.lines) sums[line.district].lines += 1;
  for (const Order& order : warehouse.orders) {
    sums[order.district].last_order = order.id;
    sums[order.district].declared_lines += order.lines;
  }
  for (const Undelivered& row : warehouse.new_orders) {
    DistrictSums& sum = sums[row.district];
    if (sum.new_orders == 0) sum.first_new_order = row.order;
    sum.last_new_order = row.order;
    sum.new_orders += 1;
  }

  Money takings;
  Money paid;
  for (const auto& [id, district] : warehouse.districts) {
    const DistrictSums& sum = sums[id];
    check("2: the next order follows the last one", district.next_order == sum.last_order + 1, "district {}", id);
    if (sum.new_orders != 0) {
      check("2: the last order is new", sum.last_new_order == sum.last_order, "district {}", id);
      check("3: the new orders have no gap", sum.last_new_order - sum.first_new_order + 1 == sum.new_orders,
            "district {}", id);
    }
    check("4: a district has the lines of its orders", sum.lines == sum.declared_lines, "district {}", id);
    check("9: a district's takings are in the history", district.site.takings == sum.paid, "district {}", id);
    takings += district.site.takings;
    paid += sum.paid;
  }
  check("1: a warehouse's takings are those of its districts", warehouse.site.takings == takings);
  check("8: a warehouse's takings are in the history", warehouse.site.takings == paid);
}

void check_orders(const Warehouse& warehouse, lockstep::Invariants& check) {
  std::map<std::pair<Id, Id>, Money> delivered;  // By district and customer.
  for (const Order& order : warehouse.orders) {
    const bool is_delivered = order.carrier != 0;
    check("5: an order is new until it has a carrier",
          is_delivered != warehouse.new_orders.contains({order.district, order.id}), "order {}/{}", order.district,
          order.id);
    std::uint32_t lines = 0;
    for (const OrderLine& line : warehouse.lines_of(order.district, order.id, order.id + 1)) {
      lines += 1;
      check("7: a line is delivered with its order", (line.delivered != Time()) == is_delivered, "order {}/{}",
            order.district, order.id);
      if (is_delivered) delivered[{order.district, order.customer}] += line.amount;
    }
    check("6: an order has its lines", lines == order.lines, "order {}/{}", order.district, order.id);
  }
  for (const Customer& customer : warehouse.customers)
    check("12: a customer owes what was delivered and not paid",
          customer.balance + customer.paid == delivered[{customer.district, customer.id}], "customer {}/{}",
          customer.district, customer.id);
}

}  // namespace

void Warehouse::invariants(lockstep::Invariants& check) const {
  check_districts(*this, check);
  check_orders(*this, check);
}

/// Together with number 12, this gives number 10.
void Warehouse::invariants(lockstep::GlobalInvariants& check) {
  std::map<std::tuple<std::uint64_t, Id, Id>, Money> unexplained;  // By warehouse, district and customer.
  check.for_each<Warehouse>([&](const Warehouse& warehouse, const lockstep::Address& address) {
    for (const Customer& customer : warehouse.customers)
      unexplained[{address.key, customer.district, customer.id}] += customer.paid;
    for (const auto& [number, row] : warehouse.history)
      unexplained[{row.customer_warehouse, row.customer_district, row.customer}] -= row.amount;
  });
  for (const auto& [customer, amount] : unexplained)
    check("10: a customer's payments are in the history", amount == Money(), "customer {}/{}/{}", std::get<0>(customer),
          std::get<1>(customer), std::get<2>(customer));
}

void Warehouse::on(const Audit&, lockstep::Query& q) const {
  AuditDigest digest(site.takings.units());
  for (const Stock& row : stock) digest.add_stock(row.quantity, row.sold, row.orders, row.remote_orders);
  for (const Customer& row : customers)
    digest.add_customer(row.balance.units(), row.payments, row.deliveries, row.data.size());
  q.reply<Totals>(orders.size(), new_orders.size(), lines.size(), history.size(), digest.value());
}

}  // namespace tpcc
