// SPDX-License-Identifier: Apache-2.0
// The five transactions of TPC-C (clauses 2.4 to 2.8).

#include <fmt/format.h>

#include <algorithm>
#include <optional>
#include <span>

#include "warehouse.hpp"

namespace tpcc {
namespace {

using lockstep::ref;
using lockstep::table;

bool is_original(std::string_view data) {
  return data.contains("ORIGINAL");
}

std::int64_t nanoseconds_of(Time time) {
  return time.time_since_epoch().count();
}

auto address_of(const Postal& postal) {
  return table<PostalAddress>(postal.street_1.view(), postal.street_2.view(), postal.city.view(), postal.state.view(),
                              postal.zip.view());
}

/// Finds a customer by ID or, if that is 0, by last name. Of several namesakes, it takes the middle one by first name.
const Customer* find_customer(const Warehouse& warehouse, Id district, Id id, const flatbuffers::String* last) {
  if (id != 0) return warehouse.customers.get_if({district, id});
  const auto namesakes = warehouse.customers.by<"name">().equal_range(district, flatbuffers::GetStringView(last));
  if (namesakes.empty()) return nullptr;
  return &*std::ranges::next(namesakes.begin(), (std::ranges::distance(namesakes) - 1) / 2);
}

}  // namespace

// New-Order.

std::array<Quote, max_lines> Catalog::quote(const std::array<Id, max_lines>& ids, std::size_t count) const {
  std::array<Quote, max_lines> quotes;
  for (std::size_t i = 0; i != count; ++i) {
    if (const Item* const item = items.get_if(ids[i]))
      quotes[i] = {true, is_original(item->data), item->price, item->name};
  }
  return quotes;
}

namespace {

/// What the supplier of a line says about it.
struct Supply {
  std::uint32_t left = 0;
  std::string_view info;
  bool is_original = false;
};

/// Takes a line from the stock of this warehouse. Returns nullopt if it has no such item.
std::optional<Supply> take_stock(Warehouse& warehouse, Id item, std::uint32_t quantity, Id district, bool is_remote) {
  const auto found = warehouse.stock.find(item);
  if (found == warehouse.stock.end()) return std::nullopt;
  const Stock& stock = warehouse.stock.modify(found, [&](Stock& row) {
    const std::uint32_t refill = row.quantity < quantity + 10 ? 91 : 0;
    row.quantity = static_cast<std::uint16_t>(row.quantity + refill - quantity);
    row.sold += quantity;
    row.orders += 1;
    row.remote_orders += is_remote ? 1 : 0;
  });
  return Supply{stock.quantity, stock.infos[district - 1], is_original(stock.data)};
}

/// Takes a line from its supplier. Returns nullopt if the transaction must not commit.
std::optional<Supply> supply(Warehouse& warehouse, const WantedLine& line, Id district, lockstep::Transaction& tx) {
  if (line.supplier() == tx.self().key) return take_stock(warehouse, line.item(), line.quantity(), district, false);
  const Taken* const taken =
      tx.invoke<TakeStock, Taken>(ref<Warehouse>(line.supplier()), line.item(), line.quantity(), district);
  if (taken == nullptr) return std::nullopt;
  return Supply{taken->left(), taken->info()->string_view(), taken->is_original()};
}

}  // namespace

void Warehouse::on(const TakeStock& m, lockstep::Context& cx) {
  const std::optional<Supply> taken = take_stock(*this, m.item(), m.quantity(), m.district(), true);
  if (!taken) return cx.refuse<Refused>(Reason::NoItem);
  cx.answer<Taken>(taken->left, taken->info, taken->is_original);
}

void Warehouse::on(const NewOrder& m, lockstep::Transaction& tx) {
  const auto& wanted = *m.lines();
  const std::uint32_t count = wanted.size();
  if (count == 0 || count > max_lines) return tx.refuse<Refused>(Reason::Invalid);
  std::array<Id, max_lines> items{};
  bool is_all_local = true;
  for (std::uint32_t i = 0; i != count; ++i) {
    if (wanted[i]->quantity() == 0 || wanted[i]->quantity() > max_quantity) return tx.refuse<Refused>(Reason::Invalid);
    items[i] = wanted[i]->item();
    is_all_local = is_all_local && wanted[i]->supplier() == tx.self().key;
  }
  const Customer* const customer = customers.get_if({m.district(), m.customer()});
  if (customer == nullptr) return tx.refuse<Refused>(Reason::NoCustomer);
  const auto quotes = tx.read(ref<Catalog>(0), &Catalog::quote, items, count);
  if (!quotes) return tx.refuse<Refused>(Reason::NoItem);

  District& district = districts.at(m.district());
  const Id order = district.next_order++;
  orders.insert({m.district(), order, customer->id, static_cast<std::uint16_t>(count), 0, is_all_local, tx.now()});
  new_orders.insert({m.district(), order});

  std::array<Supply, max_lines> supplies;
  Money total;
  for (std::uint32_t i = 0; i != count; ++i) {
    const WantedLine& line = *wanted[i];
    const Quote& quote = (*quotes)[i];
    const std::optional<Supply> supplied = quote.exists ? supply(*this, line, m.district(), tx) : std::nullopt;
    // One order in a hundred ends here. The refusal undoes its earlier lines, also those of other warehouses.
    if (!supplied) return tx.refuse<Refused>(Reason::NoItem);
    supplies[i] = *supplied;
    const Money amount = quote.price * line.quantity();
    lines.insert(
        {m.district(), order, i + 1, line.item(), line.supplier(), line.quantity(), {}, amount, supplied->info});
    total += amount;
  }
  total = total.times(Rate::of(1) - customer->discount, lockstep::Rounding::half_even);
  total = total.times(Rate::of(1) + site.tax + district.site.tax, lockstep::Rounding::half_even);

  const auto placed_line = [&](std::uint32_t i) {
    const Quote& quote = (*quotes)[i];
    return table<PlacedLine>(quote.name, supplies[i].left, quote.is_original && supplies[i].is_original, quote.price,
                             quote.price * wanted[i]->quantity());
  };
  tx.reply<Placed>(order, customer->last, customer->credit, customer->discount, site.tax, district.site.tax,
                   nanoseconds_of(tx.now()), total, std::views::iota(0U, count) | std::views::transform(placed_line));
}

// Payment.

namespace {

/// Puts a note about a payment at `warehouse` before the data of a customer who has bad credit.
void note_payment(Customer& customer, const Payment& payment, std::uint64_t warehouse) {
  char data[Customer::max_data_bytes];
  char* end = fmt::format_to(data, "{} {} {} {} {} {}|", customer.id, customer.district, payment.customer_warehouse(),
                             payment.district(), warehouse, payment.amount().units());
  end += customer.data.view().copy(end, static_cast<std::size_t>(std::end(data) - end));
  customer.data = std::string_view(data, end);
}

/// Books a payment at warehouse `paid_at` for a customer of `home`. Returns null if there is no such customer.
const Customer* charge(Warehouse& home, const Payment& payment, std::uint64_t paid_at) {
  const Customer* const found = find_customer(home, payment.customer_district(), payment.customer(), payment.last());
  if (found == nullptr) return nullptr;
  return &home.customers.modify({found->district, found->id}, [&](Customer& customer) {
    customer.balance -= payment.amount();
    customer.paid += payment.amount();
    customer.payments += 1;
    if (customer.has_bad_credit()) note_payment(customer, payment, paid_at);
  });
}

/// Returns `use(fields...)`, where the fields are those of a Payer.
auto with_payer(const Customer& customer, const auto& use) {
  constexpr std::size_t shown_data_bytes = 200;
  return use(customer.id, customer.first.view(), customer.middle.view(), customer.last.view(),
             address_of(customer.postal), customer.phone.view(), nanoseconds_of(customer.since), customer.credit.view(),
             customer.limit, customer.discount, customer.balance,
             customer.data.view().substr(0, customer.has_bad_credit() ? shown_data_bytes : 0));
}

}  // namespace

void Warehouse::on(const Charge& m, lockstep::Context& cx) {
  const Customer* const customer = charge(*this, *m.payment(), cx.sender().key);
  if (customer == nullptr) return cx.refuse<Refused>(Reason::NoCustomer);
  with_payer(*customer, [&](const auto&... fields) { cx.answer<Payer>(fields...); });
}

void Warehouse::on(const Payment& m, lockstep::Transaction& tx) {
  District* const district = districts.get_if(m.district());
  if (district == nullptr || m.amount() <= Money() || m.amount() > Money::of_units(max_payment_cents))
    return tx.refuse<Refused>(Reason::Invalid);
  site.takings += m.amount();
  district->site.takings += m.amount();

  const auto finish = [&](Id customer, const auto& payer) {
    History row{m.customer_warehouse(), m.customer_district(), customer, m.district(), tx.now(), m.amount(), site.name};
    row.data += "    ";
    row.data += district->site.name;
    history.insert(history.size(), row);
    tx.reply<Paid>(address_of(site.postal), address_of(district->site.postal), payer, nanoseconds_of(tx.now()));
  };
  if (m.customer_warehouse() != tx.self().key) {
    const Payer* const payer = tx.invoke<Charge, Payer>(ref<Warehouse>(m.customer_warehouse()), &m);
    if (payer != nullptr) finish(payer->id(), payer);
  } else if (const Customer* const customer = charge(*this, m, tx.self().key)) {
    finish(customer->id, with_payer(*customer, [](const auto&... fields) { return table<Payer>(fields...); }));
  } else {
    tx.refuse<Refused>(Reason::NoCustomer);
  }
}

// Order-Status.

void Warehouse::on(const OrderStatus& m, lockstep::Query& q) const {
  const Customer* const customer = find_customer(*this, m.district(), m.customer(), m.last());
  if (customer == nullptr) return q.refuse<Refused>(Reason::NoCustomer);
  const auto placed = orders.by<"customer">().equal_range(customer->district, customer->id);
  if (placed.empty()) return q.refuse<Refused>(Reason::NoOrder);
  const Order& latest = placed.back();
  const auto status_line = [](const OrderLine& line) {
    return table<StatusLine>(line.item, line.supplier, line.quantity, line.amount, nanoseconds_of(line.delivered));
  };
  q.reply<Status>(customer->id, customer->first, customer->middle, customer->last, customer->balance, latest.id,
                  nanoseconds_of(latest.entered), latest.carrier,
                  lines_of(latest.district, latest.id, latest.id + 1) | std::views::transform(status_line));
}

// Delivery.

namespace {

/// Delivers the oldest order of a district, and returns its ID. Returns 0 if all are delivered.
Id deliver_oldest(Warehouse& warehouse, Id district, std::uint8_t carrier, Time now) {
  const auto oldest = warehouse.new_orders.lower_bound({district, 0});
  if (oldest == warehouse.new_orders.end() || oldest->district != district) return 0;
  const Order& order = warehouse.orders.modify({district, oldest->order}, [&](Order& row) { row.carrier = carrier; });
  warehouse.new_orders.erase(oldest);

  Money total;
  auto line = warehouse.lines.find({district, order.id, 1});
  for (std::uint16_t i = 0; i != order.lines; ++i, ++line)
    total += warehouse.lines.modify(line, [&](OrderLine& row) { row.delivered = now; }).amount;
  warehouse.customers.modify({district, order.customer}, [&](Customer& customer) {
    customer.balance += total;
    customer.deliveries += 1;
  });
  return order.id;
}

}  // namespace

void Warehouse::on(const Delivery& m, lockstep::Context& cx) {
  if (m.carrier() == 0 || m.carrier() > max_carrier) return cx.refuse<Refused>(Reason::Invalid);
  std::array<Id, districts_per_warehouse> delivered{};
  for (Id district = 1; district <= districts_per_warehouse; ++district)
    delivered[district - 1] = deliver_oldest(*this, district, m.carrier(), cx.now());
  cx.reply<Delivered>(delivered);
}

// Stock-Level.

void Warehouse::on(const StockLevel& m, lockstep::Query& q) const {
  constexpr Id recent_orders = 20;
  const District* const district = districts.peek(m.district());
  if (district == nullptr) return q.refuse<Refused>(Reason::Invalid);
  const Id first = std::max(district->next_order, recent_orders) - recent_orders;
  std::array<Id, recent_orders * max_lines> items;
  std::size_t count = 0;
  for (const OrderLine& line : lines_of(m.district(), first, district->next_order)) {
    const Stock* const row = stock.get_if(line.item);
    if (row != nullptr && row->quantity < m.threshold()) items[count++] = line.item;
  }
  const std::span low = std::span(items).first(count);
  std::ranges::sort(low);
  const std::size_t duplicates = std::ranges::unique(low).size();
  q.reply<LowStock>(static_cast<std::uint32_t>(count - duplicates));
}

}  // namespace tpcc
