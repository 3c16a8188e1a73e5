// SPDX-License-Identifier: Apache-2.0
// The transactions of examples/tpcc in plain C++ on Abseil's B-trees. It has no messages, network, journal, undo log or
// hashes. Prints its rate, and the totals of each warehouse, as JSON.
// usage: tpcc_yardstick TRANSACTIONS [WAREHOUSES ITEMS CUSTOMERS]

#include <absl/container/btree_map.h>
#include <absl/container/btree_set.h>
#include <fmt/format.h>

#include <ctime>
#include <deque>
#include <nlohmann/json.hpp>
#include <string_view>
#include <tuple>

#include "base/json_text.hpp"
#include "base/text.hpp"
#include "bench/support/fatal.hpp"
#include "examples/tpcc/generator.hpp"

namespace {

using tpcc::Id;
using tpcc::generated::Input;
using Cents = std::int64_t;

/// Cuts a text that is too long.
template <std::size_t capacity>
class Text {
 public:
  Text() = default;
  Text(const std::convertible_to<std::string_view> auto& text) { append(text); }

  void append(std::string_view text) {
    size_ += static_cast<std::uint16_t>(text.copy(chars_ + size_, capacity - size_));
  }
  [[nodiscard]] std::string_view view() const { return {chars_, size_}; }
  bool operator==(const Text& other) const { return view() == other.view(); }
  auto operator<=>(const Text& other) const { return view() <=> other.view(); }

 private:
  std::uint16_t size_ = 0;
  char chars_[capacity] = {};
};

struct Postal {
  Text<20> street_1, street_2, city;
  Text<2> state;
  Text<9> zip;
};
struct Site {
  Text<10> name;
  Postal postal;
  std::uint32_t tax = 0;
  Cents takings = 0;
  Id next_order = 1;
};
struct Item {
  Cents price;
  Text<24> name;
  Text<50> data;
};
struct Stock {
  std::uint32_t quantity = 0, sold = 0, orders = 0, remote_orders = 0;
  std::array<Text<24>, tpcc::districts_per_warehouse> infos = {};
  Text<50> data = {};
};
struct Customer {
  Id id;
  Text<16> first, last, phone;
  Postal postal;
  bool has_bad_credit;
  std::uint32_t discount;
  Cents balance, paid;
  std::uint32_t payments, deliveries;
  Text<500> data;
};
struct History {
  Id customer_warehouse, customer_district, customer, district;
  Cents amount;
  Text<24> data;
};
struct Order {
  Id customer;
  std::uint8_t carrier;
  bool is_all_local;
};
struct Line {
  Id item, supplier;
  std::uint32_t quantity;
  bool is_delivered;
  Cents amount;
  Text<24> info;
};

/// Keeps the compiler from dropping the work for a reply.
void reply(const auto&... fields) {
  const auto copy = std::tuple(fields...);
  asm volatile("" : : "r"(&copy) : "memory");
}

/// Packs a compound key into one word. `minor` is less than 2^28.
std::uint64_t key_of(std::uint64_t district, std::uint64_t major, std::uint64_t minor = 0) {
  return district << 60U | major << 28U | minor;
}

/// A B-tree of pointers to rows.
template <class Row>
struct Table {
  std::deque<Row> rows;
  absl::btree_map<std::uint64_t, Row*> index;

  void add(std::uint64_t key, const Row& row) { index.emplace(key, &rows.emplace_back(row)); }
  [[nodiscard]] Row* find(std::uint64_t key) const {
    const auto found = index.find(key);
    return found == index.end() ? nullptr : found->second;
  }
};

struct Warehouse {
  Site site;
  std::array<Site, 1 + tpcc::districts_per_warehouse> districts;
  Table<Stock> stock;
  Table<Customer> customers;
  absl::btree_set<std::tuple<Id, Text<16>, Text<16>, Id>> names;
  Table<Order> orders;
  absl::btree_set<std::uint64_t> orders_by_customer;
  absl::btree_set<std::uint64_t> new_orders;
  Table<Line> lines;
  std::deque<History> history;

  Id add_order(Id district, const Order& order) {
    const Id id = districts[district].next_order++;
    orders.add(key_of(district, id), order);
    orders_by_customer.insert(key_of(district, order.customer, id));
    if (order.carrier == 0) new_orders.insert(key_of(district, id));
    return id;
  }
  void for_each_line(Id district, Id first, Id end, const auto& visit) {
    for (auto at = lines.index.lower_bound(key_of(district, first));
         at != lines.index.end() && at->first < key_of(district, end); ++at)
      visit(*at->second);
  }
  Customer& customer_of(const Input& in) {
    if (in.customer != 0) return *customers.find(key_of(in.customer_district, in.customer));
    const auto first = names.lower_bound({in.customer_district, in.last, "", 0});
    std::ptrdiff_t count = 0;
    for (auto at = first; at != names.end() && get<0>(*at) == in.customer_district && get<1>(*at).view() == in.last;
         ++at)
      count += 1;
    return *customers.find(key_of(in.customer_district, get<3>(*std::next(first, (count - 1) / 2))));
  }
};

class Database {
 public:
  explicit Database(const tpcc::Scale& scale) : warehouses_(1 + scale.warehouses) {
    tpcc::generated::Population(scale).generate(*this);
  }

  void execute(const Input& in) {
    constexpr std::array transactions{&Database::new_order, &Database::payment, &Database::order_status,
                                      &Database::delivery, &Database::stock_level};
    (this->*transactions[static_cast<std::size_t>(in.kind)])(warehouses_[in.warehouse], in);
  }

  [[nodiscard]] nlohmann::json totals(Id number) const {
    const Warehouse& warehouse = warehouses_[number];
    tpcc::AuditDigest digest(warehouse.site.takings);
    for (const Stock& row : warehouse.stock.rows)
      digest.add_stock(row.quantity, row.sold, row.orders, row.remote_orders);
    for (const Customer& row : warehouse.customers.rows)
      digest.add_customer(row.balance, row.payments, row.deliveries, row.data.view().size());
    return {{"orders", warehouse.orders.rows.size()},
            {"new_orders", warehouse.new_orders.size()},
            {"lines", warehouse.lines.rows.size()},
            {"history", warehouse.history.size()},
            {"digest", digest.value()}};
  }

  // The sink of the initial rows.

  void items(const auto& rows) {
    for (Id id = 1; const auto& row : rows) items_.add(id++, {row.price, row.name, row.data});
  }
  void sites(Id number, const auto& own, const auto& districts) {
    warehouses_[number].site = {own.name, postal_of(own.postal), own.tax};
    for (Id id = 1; const auto& row : districts)
      warehouses_[number].districts[id++] = {row.name, postal_of(row.postal), row.tax};
  }
  void stock(Id number, const auto& rows) {
    for (Id item = 1; const auto& row : rows) {
      Stock added{.quantity = row.quantity, .data = row.data};
      for (std::size_t i = 0; i != added.infos.size(); ++i) added.infos[i] = row.info(i);
      warehouses_[number].stock.add(item++, added);
    }
  }
  void customers(Id number, Id district, const auto& rows) {
    constexpr Cents paid = tpcc::first_payment_cents;
    Warehouse& warehouse = warehouses_[number];
    for (Id id = 1; const auto& row : rows) {
      warehouse.customers.add(key_of(district, id), {id, row.first, row.last, row.phone, postal_of(row.postal),
                                                     row.has_bad_credit, row.discount, -paid, paid, 1, 0, row.data});
      warehouse.names.insert({district, row.last, row.first, id});
      warehouse.history.push_back({number, district, id, district, paid, row.history});
      warehouse.site.takings += paid;
      warehouse.districts[district].takings += paid;
      id += 1;
    }
  }
  void orders(Id number, Id district, const auto& rows) {
    Warehouse& warehouse = warehouses_[number];
    for (const auto& row : rows) {
      const Id order = warehouse.add_order(district, {row.customer, row.carrier, true});
      for (Id line = 1; const auto& each : row.lines)
        warehouse.lines.add(key_of(district, order, line++),
                            {each.item, number, 5, row.carrier != 0, each.amount, each.info});
    }
  }

 private:
  static Postal postal_of(const tpcc::generated::Postal& postal) {
    return {postal.street_1, postal.street_2, postal.city, postal.state, postal.zip};
  }

  /// Checks all items before it writes, and so needs no undo log.
  void new_order(Warehouse& warehouse, const Input& in) {
    std::array<const Item*, tpcc::max_lines> items{};
    bool is_all_local = true;
    for (std::uint32_t i = 0; i != in.line_count; ++i) {
      items[i] = items_.find(in.lines[i].item);
      if (items[i] == nullptr) return;
      is_all_local = is_all_local && in.lines[i].supplier == in.warehouse;
    }
    const Customer& customer = warehouse.customer_of(in);
    const Id order = warehouse.add_order(in.district, {customer.id, 0, is_all_local});
    Cents total = 0;
    for (std::uint32_t i = 0; i != in.line_count; ++i) {
      const auto [item, supplier, quantity] = in.lines[i];
      Stock& stock = *warehouses_[supplier].stock.find(item);
      stock.quantity += (stock.quantity < quantity + 10 ? 91 : 0) - quantity;
      stock.sold += quantity;
      stock.orders += 1;
      stock.remote_orders += supplier != in.warehouse ? 1 : 0;
      const Cents amount = items[i]->price * quantity;
      warehouse.lines.add(key_of(in.district, order, i + 1),
                          {item, supplier, quantity, false, amount, stock.infos[in.district - 1]});
      const bool is_brand = items[i]->data.view().contains("ORIGINAL") && stock.data.view().contains("ORIGINAL");
      reply(items[i]->name, stock.quantity, is_brand, items[i]->price, amount);
      total += amount;
    }
    const Cents tax = warehouse.site.tax + warehouse.districts[in.district].tax;
    reply(order, customer.last, total * (10'000 - customer.discount) / 10'000 * (10'000 + tax) / 10'000);
  }

  void payment(Warehouse& warehouse, const Input& in) {
    Site& district = warehouse.districts[in.district];
    warehouse.site.takings += in.amount;
    district.takings += in.amount;
    Customer& customer = warehouses_[in.customer_warehouse].customer_of(in);
    customer.balance -= in.amount;
    customer.paid += in.amount;
    customer.payments += 1;
    if (customer.has_bad_credit) {
      Text<500> data = fmt::format("{} {} {} {} {} {}|", customer.id, in.customer_district, in.customer_warehouse,
                                   in.district, in.warehouse, in.amount);
      data.append(customer.data.view());
      customer.data = data;
      reply(Text<200>(data.view()));
    }
    Text<24> data = warehouse.site.name.view();
    data.append("    ");
    data.append(district.name.view());
    warehouse.history.push_back(
        {in.customer_warehouse, in.customer_district, customer.id, in.district, in.amount, data});
    reply(warehouse.site.postal, district.postal, customer.first, customer.last, customer.phone, customer.postal,
          customer.balance);
  }

  void order_status(Warehouse& warehouse, const Input& in) {
    const Customer& customer = warehouse.customer_of(in);
    const std::uint64_t latest = *--warehouse.orders_by_customer.lower_bound(key_of(in.district, customer.id + 1));
    const auto order = static_cast<Id>(latest - key_of(in.district, customer.id));
    warehouse.for_each_line(in.district, order, order + 1, [](const Line& line) { reply(line); });
    reply(customer.first, customer.last, customer.balance, *warehouse.orders.find(key_of(in.district, order)));
  }

  void delivery(Warehouse& warehouse, const Input& in) {
    for (Id district = 1; district <= tpcc::districts_per_warehouse; ++district) {
      const auto oldest = warehouse.new_orders.lower_bound(key_of(district, 0));
      if (oldest == warehouse.new_orders.end() || *oldest >= key_of(district + 1, 0)) continue;
      const auto id = static_cast<Id>((*oldest - key_of(district, 0)) / key_of(0, 1));
      warehouse.new_orders.erase(oldest);
      Order& order = *warehouse.orders.find(key_of(district, id));
      order.carrier = in.carrier;
      Customer& customer = *warehouse.customers.find(key_of(district, order.customer));
      warehouse.for_each_line(district, id, id + 1, [&](Line& line) {
        line.is_delivered = true;
        customer.balance += line.amount;
      });
      customer.deliveries += 1;
    }
  }

  void stock_level(Warehouse& warehouse, const Input& in) {
    constexpr Id recent_orders = 20;
    std::array<Id, recent_orders * tpcc::max_lines> items;
    auto end = items.begin();
    const Id next = warehouse.districts[in.district].next_order;
    warehouse.for_each_line(in.district, std::max(next, recent_orders) - recent_orders, next, [&](const Line& line) {
      if (warehouse.stock.find(line.item)->quantity < in.threshold) *end++ = line.item;
    });
    std::sort(items.begin(), end);
    reply(std::unique(items.begin(), end) - items.begin());
  }

  Table<Item> items_;
  std::vector<Warehouse> warehouses_;  // By number, from 1.
};

}  // namespace

int main(int argc, char** argv) {
  const auto argument = [&](int index) {
    const Id value = index < argc ? lockstep::parse_decimal<Id>(argv[index]).value_or(0) : 0;
    if (value == 0) lockstep::bench::fatal("usage: tpcc_yardstick TRANSACTIONS [WAREHOUSES ITEMS CUSTOMERS]");
    return value;
  };
  const std::uint64_t count = argument(1);
  const tpcc::Scale scale = argc > 2 ? tpcc::Scale{argument(2), argument(3), argument(4)} : tpcc::Scale();
  Database database(scale);

  // Generating the inputs is not timed.
  constexpr std::size_t inputs_at_once = 500;
  std::clock_t elapsed = 0;
  for (std::uint64_t next = 0; next != count;) {
    std::vector<Input> inputs;
    while (next != count && inputs.size() != inputs_at_once) inputs.push_back(tpcc::generated::input(scale, next++));
    const std::clock_t start = std::clock();
    for (const Input& in : inputs) database.execute(in);
    elapsed += std::clock() - start;
  }

  nlohmann::json totals;
  for (Id number = 1; number <= scale.warehouses; ++number) totals.push_back(database.totals(number));
  const double rate = static_cast<double>(count) * CLOCKS_PER_SEC / static_cast<double>(elapsed);
  fmt::print("{}\n", lockstep::json_object_text({{"rate", rate}, {"totals", totals}}));
}
