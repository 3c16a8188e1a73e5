// SPDX-License-Identifier: Apache-2.0
// Fills the tables (docs/guides/loading.md). A message whose rows are not the next ones is refused, so a load that is
// started twice adds no row twice. A text that is too long for its column is a trap, which undoes its message.

#include "warehouse.hpp"

namespace tpcc {
namespace {

std::string_view text_of(const flatbuffers::String* text) {
  return text->string_view();
}

Postal postal_of(const PostalAddress& address) {
  return {text_of(address.street_1()), text_of(address.street_2()), text_of(address.city()), text_of(address.state()),
          text_of(address.zip())};
}

Site site_of(const SiteRow& row) {
  return {.takings = {}, .tax = row.tax(), .name = text_of(row.name()), .postal = postal_of(*row.postal())};
}

bool is_price(Money money) {
  return money >= Money() && money < Money::of(10'000);
}

}  // namespace

void Catalog::on(const LoadItems& m, lockstep::Context& cx) {
  if (m.first() != items.size() + 1) return cx.refuse<Refused>(Reason::OutOfOrder);
  for (Id id = m.first(); const ItemRow* const row : *m.rows()) {
    if (!is_price(row->price())) return cx.refuse<Refused>(Reason::Invalid);
    items.insert({id++, row->image(), row->price(), text_of(row->name()), text_of(row->data())});
  }
}

void Warehouse::on(const LoadSites& m, lockstep::Context& cx) {
  if (!districts.empty()) return cx.refuse<Refused>(Reason::OutOfOrder);
  if (m.districts()->size() != districts_per_warehouse) return cx.refuse<Refused>(Reason::Invalid);
  site = site_of(*m.warehouse());
  for (Id id = 1; const SiteRow* const row : *m.districts()) districts[id++].site = site_of(*row);
}

void Warehouse::on(const LoadStock& m, lockstep::Context& cx) {
  if (m.first() != stock.size() + 1) return cx.refuse<Refused>(Reason::OutOfOrder);
  for (Id item = m.first(); const StockRow* const row : *m.rows()) {
    if (row->quantity() > max_stock || row->infos()->size() != districts_per_warehouse)
      return cx.refuse<Refused>(Reason::Invalid);
    Stock added;
    added.item = item++;
    added.quantity = static_cast<std::uint16_t>(row->quantity());
    for (Id i = 0; i != districts_per_warehouse; ++i) added.infos[i] = text_of(row->infos()->Get(i));
    added.data = text_of(row->data());
    stock.insert(added);
  }
}

/// Each customer starts with one payment.
void Warehouse::on(const LoadCustomers& m, lockstep::Context& cx) {
  District* const district = districts.get_if(m.district());
  if (district == nullptr) return cx.refuse<Refused>(Reason::Invalid);
  if (m.first() != district->next_customer) return cx.refuse<Refused>(Reason::OutOfOrder);
  const Money paid = Money::of_units(first_payment_cents);
  for (const CustomerRow* const row : *m.rows()) {
    if (row->data()->size() > Customer::max_data_bytes) return cx.refuse<Refused>(Reason::Invalid);
    const Id id = district->next_customer++;
    customers.insert({.district = m.district(),
                      .id = id,
                      .balance = Money() - paid,
                      .paid = paid,
                      .payments = 1,
                      .limit = Money::of(50'000),
                      .discount = row->discount(),
                      .since = cx.now(),
                      .data = text_of(row->data()),
                      .first = text_of(row->first()),
                      .middle = "OE",
                      .last = text_of(row->last()),
                      .postal = postal_of(*row->postal()),
                      .phone = text_of(row->phone()),
                      .credit = row->has_bad_credit() ? "BC" : "GC"});
    history.insert(history.size(), {static_cast<Id>(cx.self().key), m.district(), id, m.district(), cx.now(), paid,
                                    text_of(row->history())});
    district->site.takings += paid;
    site.takings += paid;
  }
}

/// The delivered orders come first, and their lines have no amount.
void Warehouse::on(const LoadOrders& m, lockstep::Context& cx) {
  constexpr std::uint32_t quantity = 5;
  District* const district = districts.get_if(m.district());
  if (district == nullptr) return cx.refuse<Refused>(Reason::Invalid);
  if (m.first() != district->next_order) return cx.refuse<Refused>(Reason::OutOfOrder);
  for (const OrderRow* const row : *m.rows()) {
    const Id id = district->next_order++;
    const std::uint32_t count = row->lines()->size();
    const bool is_delivered = row->carrier() != 0;
    if (count == 0 || count > max_lines) return cx.refuse<Refused>(Reason::Invalid);
    if (!customers.contains({m.district(), row->customer()})) return cx.refuse<Refused>(Reason::NoCustomer);
    if (is_delivered && new_orders.contains({m.district(), id - 1})) return cx.refuse<Refused>(Reason::OutOfOrder);
    orders.insert(
        {m.district(), id, row->customer(), static_cast<std::uint16_t>(count), row->carrier(), true, cx.now()});
    if (!is_delivered) new_orders.insert({m.district(), id});
    for (Id number = 1; const LineRow* const line : *row->lines()) {
      if (is_delivered ? line->amount() != Money() : !is_price(line->amount()))
        return cx.refuse<Refused>(Reason::Invalid);
      lines.insert({m.district(), id, number++, line->item(), static_cast<Id>(cx.self().key), quantity,
                    is_delivered ? cx.now() : Time(), line->amount(), text_of(line->info())});
    }
  }
}

}  // namespace tpcc
