// SPDX-License-Identifier: Apache-2.0
#pragma once

/// The tables of TPC-C (revision 5.11, clause 1.3), with one actor for each warehouse and one for the items.
/// transactions.cpp has the five transactions, loading.cpp fills the tables, and consistency.cpp checks them.
///
/// The clients are the company's terminals, so the handlers refuse users with signed tokens.

#include <lockstep/actor.hpp>

#include <array>
#include <cstdint>
#include <ranges>
#include <string_view>

#include "generator.hpp"
#include "tpcc_generated.h"

namespace tpcc {

using lockstep::FixedString;
using lockstep::primary_key;
using lockstep::Time;
using Money = lockstep::Fixed<2>;
using Rate = lockstep::Fixed<4>;

struct Item {
  Id id = 0;
  Id image = 0;
  Money price;
  FixedString<24> name;
  FixedString<50> data;
};

/// What an order needs to know about an item.
struct Quote {
  bool exists = false;
  bool is_original = false;
  Money price;
  std::string_view name;
};

/// All warehouses read this actor, and only the loading changes it.
struct Catalog {
  static constexpr auto name = "tpcc.Catalog";
  static constexpr std::uint64_t arena_bytes = 64 << 20;
  using Keys = lockstep::Keys<0, 0>;
  using Accepts = lockstep::Accepts<LoadItems>;

  lockstep::Table<&Item::id> items;

  void on(const LoadItems& m, lockstep::Context& cx);

  /// Returns a quote for each of the first `count` items.
  [[nodiscard]] std::array<Quote, max_lines> quote(const std::array<Id, max_lines>& ids, std::size_t count) const;
};

struct Postal {
  FixedString<20> street_1;
  FixedString<20> street_2;
  FixedString<20> city;
  FixedString<2> state;
  FixedString<9> zip;
};

/// The columns that WAREHOUSE and DISTRICT share.
struct Site {
  Money takings;
  Rate tax;
  FixedString<10> name;
  Postal postal;
};

struct District {
  Site site;
  Id next_order = 1;
  Id next_customer = 1;
};

struct Stock {
  Id item = 0;
  std::uint32_t sold = 0;
  std::uint32_t orders = 0;
  std::uint32_t remote_orders = 0;
  std::uint16_t quantity = 0;
  lockstep::Array<FixedString<24>, districts_per_warehouse> infos;
  FixedString<50> data;
};

struct Customer {
  Id district = 0;
  Id id = 0;
  Money balance;
  Money paid;
  std::uint32_t payments = 0;
  std::uint32_t deliveries = 0;
  Money limit;
  Rate discount;
  Time since;
  lockstep::String data;  ///< Up to max_data_bytes. Few transactions use it, so it is kept outside the row.
  FixedString<16> first;
  FixedString<2> middle;
  FixedString<16> last;
  Postal postal;
  FixedString<16> phone;
  FixedString<2> credit;

  static constexpr std::size_t max_data_bytes = 500;
  [[nodiscard]] bool has_bad_credit() const { return credit == "BC"; }
};

struct History {
  Id customer_warehouse = 0;
  Id customer_district = 0;
  Id customer = 0;
  Id district = 0;
  Time date;
  Money amount;
  FixedString<24> data;
};

struct Order {
  Id district = 0;
  Id id = 0;
  Id customer = 0;
  std::uint16_t lines = 0;
  std::uint8_t carrier = 0;  ///< 0 until the order is delivered.
  bool is_all_local = true;
  Time entered;
};

/// A row of NEW-ORDER.
struct Undelivered {
  Id district = 0;
  Id order = 0;
};

struct OrderLine {
  Id district = 0;
  Id order = 0;
  Id number = 0;
  Id item = 0;
  Id supplier = 0;
  std::uint32_t quantity = 0;
  Time delivered;  ///< Zero until then.
  Money amount;
  FixedString<24> info;
};

struct Warehouse {
  static constexpr auto name = "tpcc.Warehouse";
  static constexpr std::uint64_t arena_bytes = 8ULL << 30;
  using Keys = lockstep::Keys<1, max_warehouses>;
  using Accepts = lockstep::Accepts<NewOrder, Payment, OrderStatus, Delivery, StockLevel, LoadSites, LoadStock,
                                    LoadCustomers, LoadOrders, Audit>;
  using Receives = lockstep::Receives<TakeStock, Charge>;
  using Creates = lockstep::Creates<LoadSites>;

  using Customers = lockstep::Table<primary_key<&Customer::district, &Customer::id>,
                                    lockstep::Index<"name", &Customer::district, &Customer::last, &Customer::first>>;
  using Orders = lockstep::Table<primary_key<&Order::district, &Order::id>,
                                 lockstep::Index<"customer", &Order::district, &Order::customer>>;

  Site site;
  lockstep::Map<Id, District> districts;
  lockstep::Table<&Stock::item> stock;
  Customers customers;
  Orders orders;
  lockstep::Table<primary_key<&Undelivered::district, &Undelivered::order>> new_orders;
  lockstep::Table<primary_key<&OrderLine::district, &OrderLine::order, &OrderLine::number>> lines;
  /// By row number. A Vector would copy all rows each time that it doubles.
  lockstep::Map<std::uint64_t, History> history;

  using Prefetches =
      lockstep::Prefetches<lockstep::Prefetch<&Warehouse::stock, &NewOrder::lines, &WantedLine::item>,
                           lockstep::Prefetch<&Warehouse::customers, &NewOrder::district, &NewOrder::customer>>;

  void on(const NewOrder& m, lockstep::Transaction& tx);
  void on(const TakeStock& m, lockstep::Context& cx);
  void on(const Payment& m, lockstep::Transaction& tx);
  void on(const Charge& m, lockstep::Context& cx);
  void on(const OrderStatus& m, lockstep::Query& q) const;
  void on(const Delivery& m, lockstep::Context& cx);
  void on(const StockLevel& m, lockstep::Query& q) const;

  void on(const LoadSites& m, lockstep::Context& cx);
  void on(const LoadStock& m, lockstep::Context& cx);
  void on(const LoadCustomers& m, lockstep::Context& cx);
  void on(const LoadOrders& m, lockstep::Context& cx);

  void on(const Audit& m, lockstep::Query& q) const;
  void invariants(lockstep::Invariants& check) const;
  static void invariants(lockstep::GlobalInvariants& check);

  /// Returns the lines of a district's orders from `first` up to, but not including, `end`.
  [[nodiscard]] auto lines_of(Id district, Id first, Id end) const {
    return std::ranges::subrange(lines.lower_bound({district, first, 0}), lines.lower_bound({district, end, 0}));
  }
};

}  // namespace tpcc
