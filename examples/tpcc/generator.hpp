// SPDX-License-Identifier: Apache-2.0
#pragma once

/// Generates the initial rows (clause 4.3) and the inputs (clauses 2.4 to 2.8) of TPC-C. It uses nothing of lockstep,
/// so that bench/tpcc/yardstick.cpp can run the same transactions. Money is in cents, and rates are in ten-thousandths.

#include <algorithm>
#include <array>
#include <cstdint>
#include <numeric>
#include <optional>
#include <string>
#include <string_view>
#include <utility>
#include <vector>

namespace tpcc {

using Id = std::uint32_t;

inline constexpr Id max_warehouses = 1000;
inline constexpr Id districts_per_warehouse = 10;
inline constexpr std::uint32_t max_lines = 15;
inline constexpr std::uint32_t max_quantity = 10;
inline constexpr std::uint32_t max_stock = 100;
inline constexpr std::uint32_t max_carrier = 10;
inline constexpr std::uint32_t max_payment_cents = 500'000;
inline constexpr std::uint32_t first_payment_cents = 1000;

/// The defaults for items and customers are those of the specification.
struct Scale {
  Id warehouses = 2;
  Id items = 100'000;
  Id customers = 3000;  ///< In each district.
};

/// Condenses the columns that transactions change. Add the stock and then the customers, each in the order of its key.
class AuditDigest {
 public:
  explicit AuditDigest(std::int64_t takings) : value_(static_cast<std::uint64_t>(takings)) {}

  void add_stock(std::uint64_t quantity, std::uint64_t sold, std::uint64_t orders, std::uint64_t remote_orders) {
    value_ = 31 * value_ + quantity + 3 * sold + 5 * orders + 7 * remote_orders;
  }
  void add_customer(std::int64_t balance, std::uint64_t payments, std::uint64_t deliveries, std::uint64_t data_bytes) {
    value_ = 31 * value_ + static_cast<std::uint64_t>(balance) + 3 * payments + 5 * deliveries + data_bytes;
  }
  [[nodiscard]] std::uint64_t value() const { return value_; }

 private:
  std::uint64_t value_;
};

namespace generated {

class Random {
 public:
  explicit Random(std::uint64_t seed) : state_(seed) { state_ = next(); }

  /// Both bounds are included.
  std::uint32_t between(std::uint32_t low, std::uint32_t high) {
    return low + static_cast<std::uint32_t>((next() >> 32U) * (high - low + 1) >> 32U);
  }
  bool percent(std::uint32_t chance) { return between(1, 100) <= chance; }
  /// Returns NURand(A, x, y) of clause 2.1.6, with the constant C.
  std::uint32_t skewed(std::uint32_t a, std::uint32_t c, std::uint32_t x, std::uint32_t y) {
    const std::uint32_t bits = between(0, a);
    return ((bits | between(x, y)) + c) % (y - x + 1) + x;
  }
  std::string letters(std::uint32_t shortest, std::uint32_t longest) { return text(shortest, longest, 'a', 'z'); }
  std::string digits(std::uint32_t count) { return text(count, count, '0', '9'); }
  /// Returns the data of an item or of its stock. One in ten has the word ORIGINAL.
  std::string data() {
    const std::string word = "ORIGINAL";
    std::string result = letters(26, 50);
    if (percent(10))
      result.replace(between(0, static_cast<std::uint32_t>(result.size() - word.size())), word.size(), word);
    return result;
  }

 private:
  std::string text(std::uint32_t shortest, std::uint32_t longest, std::uint8_t first, std::uint8_t last) {
    std::string result(between(shortest, longest), ' ');
    for (char& each : result) each = static_cast<char>(between(first, last));
    return result;
  }
  std::uint64_t next() {
    __extension__ using Wide = unsigned __int128;
    constexpr std::uint64_t multiplier = 0xD1342543DE82EF95U;
    state_ += 0x9E3779B97F4A7C15U;
    const Wide product = Wide{state_} * multiplier;
    const auto folded = static_cast<std::uint64_t>(product >> 64U ^ product);
    return (folded ^ folded >> 29U) * multiplier;
  }

  std::uint64_t state_;
};

inline constexpr std::uint32_t last_names = 1000;

/// `number` is less than last_names.
inline std::string last_name(std::uint32_t number) {
  constexpr const char* syllables[] = {"BAR", "OUGHT", "ABLE", "PRI", "PRES", "ESE", "ANTI", "CALLY", "ATION", "EING"};
  return std::string(syllables[number / 100]) + syllables[number / 10 % 10] + syllables[number % 10];
}

// The initial rows. The arguments in braces are evaluated from left to right, so every compiler gives the same rows.

struct Postal {
  std::string street_1, street_2, city, state, zip;
};
struct Site {
  std::string name;
  Postal postal;
  std::uint32_t tax;
};
struct Item {
  Id image;
  std::string name;
  std::uint32_t price;
  std::string data;
};
struct Stock {
  static constexpr std::uint32_t info_bytes = 24;

  std::uint32_t quantity;
  std::string infos;
  std::string data;

  /// `index` counts the districts from 0.
  [[nodiscard]] std::string_view info(std::size_t index) const {
    return std::string_view(infos).substr(index * info_bytes, info_bytes);
  }
};
struct Customer {
  std::string first, last;
  Postal postal;
  std::string phone;
  bool has_bad_credit;
  std::uint32_t discount;
  std::string data, history;
};
struct Line {
  Id item;
  std::uint32_t amount;
  std::string info;
};
struct Order {
  Id customer;
  std::uint8_t carrier;
  std::vector<Line> lines;
};

class Population {
 public:
  explicit Population(const Scale& scale) : scale_(scale) {}

  /// Passes all rows to `sink`, one table of one warehouse or district at a time. IDs count from 1.
  void generate(auto& sink) {
    sink.items(rows(scale_.items, [&](Id) { return item(); }));
    for (Id warehouse = 1; warehouse <= scale_.warehouses; ++warehouse) {
      const Site own = site();
      sink.sites(warehouse, own, rows(districts_per_warehouse, [&](Id) { return site(); }));
      sink.stock(warehouse, rows(scale_.items, [&](Id) { return stock(); }));
      for (Id district = 1; district <= districts_per_warehouse; ++district) {
        sink.customers(warehouse, district, rows(scale_.customers, [&](Id index) { return customer(index); }));
        const std::vector<Id> buyers = shuffled_customers();
        sink.orders(warehouse, district, rows(scale_.customers, [&](Id index) { return order(index, buyers[index]); }));
      }
    }
  }

 private:
  template <class Make>
  static auto rows(std::uint32_t count, const Make& make) -> std::vector<decltype(make(0))> {
    std::vector<decltype(make(0))> all;
    for (std::uint32_t index = 0; index != count; ++index) all.push_back(make(index));
    return all;
  }

  Postal postal() {
    return {random_.letters(10, 20), random_.letters(10, 20), random_.letters(10, 20), random_.letters(2, 2),
            random_.digits(4) + "11111"};
  }
  Site site() { return {random_.letters(6, 10), postal(), random_.between(0, 2000)}; }
  Item item() {
    return {random_.between(1, 10'000), random_.letters(14, 24), random_.between(100, 10'000), random_.data()};
  }
  Stock stock() {
    constexpr std::uint32_t bytes = districts_per_warehouse * Stock::info_bytes;
    return {random_.between(10, max_stock), random_.letters(bytes, bytes), random_.data()};
  }
  Customer customer(Id index) {
    return {random_.letters(8, 16),
            last_name(index < last_names ? index : random_.skewed(255, 157, 0, last_names - 1)),
            postal(),
            random_.digits(16),
            random_.percent(10),
            random_.between(0, 5000),
            random_.letters(300, 500),
            random_.letters(12, 24)};
  }
  std::vector<Id> shuffled_customers() {
    std::vector<Id> all(scale_.customers);
    std::iota(all.begin(), all.end(), 1U);
    for (Id i = 1; i < scale_.customers; ++i) std::swap(all[i], all[random_.between(0, i)]);
    return all;
  }
  Order order(Id index, Id buyer) {
    const bool is_delivered = index < scale_.customers * 7 / 10;
    const auto carrier = static_cast<std::uint8_t>(is_delivered ? random_.between(1, max_carrier) : 0);
    const auto line = [&](Id) {
      return Line{random_.between(1, scale_.items), is_delivered ? 0 : random_.between(1, 999'999),
                  random_.letters(Stock::info_bytes, Stock::info_bytes)};
    };
    return {buyer, carrier, rows(random_.between(5, max_lines), line)};
  }

  Scale scale_;
  Random random_{UINT64_MAX};
};

// The inputs.

enum class Kind { new_order, payment, order_status, delivery, stock_level };

struct Input {
  struct Line {
    Id item;
    Id supplier;
    std::uint32_t quantity;
  };

  Kind kind = {};
  Id warehouse = 0;
  Id district = 0;
  Id customer_warehouse = 0;
  Id customer_district = 0;
  Id customer = 0;
  std::string last;  ///< Selects the customer if `customer` is 0.
  std::uint32_t line_count = 0;
  std::array<Line, max_lines> lines = {};
  std::uint32_t amount = 0;
  std::uint8_t carrier = 0;
  std::uint32_t threshold = 0;
};

/// Returns the input of transaction number `index`. Without a `kind`, the five kinds have 45%, 43%, 4%, 4% and 4%.
inline Input input(const Scale& scale, std::uint64_t index, std::optional<Kind> kind = std::nullopt) {
  constexpr std::array<std::uint32_t, 5> percents_up_to{45, 88, 92, 96, 100};
  Random random(index);
  Input in;
  const auto drawn = std::ranges::lower_bound(percents_up_to, random.between(1, 100)) - percents_up_to.begin();
  in.kind = kind.value_or(static_cast<Kind>(drawn));
  in.customer_warehouse = in.warehouse = random.between(1, scale.warehouses);
  in.customer_district = in.district = random.between(1, districts_per_warehouse);
  const auto other_warehouse = [&] {
    if (scale.warehouses == 1) return in.warehouse;
    return (in.warehouse - 1 + random.between(1, scale.warehouses - 1)) % scale.warehouses + 1;
  };
  if ((in.kind == Kind::payment || in.kind == Kind::order_status) && random.percent(60)) {
    in.last = last_name(random.skewed(255, 223, 0, std::min(last_names, scale.customers) - 1));
  } else {
    in.customer = random.skewed(1023, 259, 1, scale.customers);
  }

  if (in.kind == Kind::new_order) {
    in.line_count = random.between(5, max_lines);
    for (std::uint32_t i = 0; i != in.line_count; ++i)
      in.lines[i] = {random.skewed(8191, 7911, 1, scale.items), random.percent(1) ? other_warehouse() : in.warehouse,
                     random.between(1, max_quantity)};
    if (random.percent(1)) in.lines[in.line_count - 1].item = scale.items + 1;
  } else if (in.kind == Kind::payment) {
    in.amount = random.between(100, max_payment_cents);
    if (random.percent(15)) {
      in.customer_warehouse = other_warehouse();
      in.customer_district = random.between(1, districts_per_warehouse);
    }
  } else if (in.kind == Kind::delivery) {
    in.carrier = static_cast<std::uint8_t>(random.between(1, max_carrier));
  } else if (in.kind == Kind::stock_level) {
    in.threshold = random.between(10, 20);
  }
  return in;
}

}  // namespace generated
}  // namespace tpcc
