// SPDX-License-Identifier: Apache-2.0
/// Compares Table, the sets, descending maps and composite keys with standard models. Their rows have padding.
#include "lockstep/table.hpp"

#include <doctest/doctest.h>

#include <map>
#include <random>
#include <set>

#include "actors/testing/twin_state.hpp"
#include "lockstep/array.hpp"
#include "lockstep/pool.hpp"
#include "lockstep/ring.hpp"
#include "lockstep/set.hpp"
#include "lockstep/state_view.hpp"
#include "lockstep/vector.hpp"

namespace lockstep::table_test {

using testing::is_misuse;
using testing::TwinState;

struct Order {
  std::uint32_t id = 0;
  String account;
  std::int64_t price = 0;
  std::uint16_t ticket = 0;
};
using Orders = Table<&Order::id, Index<"account", &Order::account, descending<&Order::price>>,
                     UniqueIndex<"ticket", &Order::ticket>, Index<"price", &Order::price>>;
static_assert(std::ranges::bidirectional_range<Orders> && std::ranges::forward_range<HashSet<String>>);
static_assert(std::ranges::bidirectional_range<decltype(Orders().by<"price">())>);

std::string account_name(std::uint64_t number) {
  return (number % 2 == 0 ? "a name that needs a block " : "") + std::to_string(number);
}

/// Fills the padding of `object` with bytes that differ between calls, as a struct assignment may.
template <class T>
T& soil(T& object) {
  static std::uint8_t garbage = 0;
  std::byte fields[sizeof(T)];
  std::memset(fields, 0xFF, sizeof fields);
  detail::clear_padding<T>(fields, 1);
  garbage += 1;
  for (std::size_t i = 0; i != sizeof(T); ++i)
    if (fields[i] == std::byte{0}) reinterpret_cast<volatile std::uint8_t*>(&object)[i] = garbage;
  return object;
}

TEST_CASE("a Table and its indexes match a model under random changes and rollbacks") {
  using Row = std::tuple<std::string, std::int64_t, std::uint32_t, std::uint16_t>;  // The price is negated.
  const auto row_of = [](const Order& order) {
    return Row{order.account.view(), -order.price, order.id, order.ticket};
  };
  TwinState<Orders> twins;
  std::map<std::uint32_t, Row> model;
  for (std::uint64_t seed = 0; seed != 120; ++seed) {
    CAPTURE(seed);
    std::map<std::uint32_t, Row> next;
    twins.step(seed % 3 != 0, [&](Orders& orders) {
      next = model;
      std::mt19937_64 random(seed);
      for (int i = 0; i != 100; ++i) {
        const auto id = static_cast<std::uint32_t>(random() % 1500);
        const auto ticket = static_cast<std::uint16_t>(random() % 4000);
        const auto price = static_cast<std::int64_t>(random() % 50);
        const std::string account = account_name(random() % 20);
        const bool has_ticket =
            std::ranges::any_of(next, [&](const auto& each) { return std::get<3>(each.second) == ticket; });
        const std::uint64_t choice = random() % 8;
        if (choice < 4) {
          const bool is_new = !has_ticket && next.try_emplace(id, account, -price, id, ticket).second;
          REQUIRE(orders.insert({id, String(account), price, ticket}) == is_new);
        } else if (choice == 4 && seed > 60) {
          const auto range = orders.by<"account">().equal_range(account, price);
          for (auto row = range.begin(); row != range.end();) row = (next.erase(row->id), orders.erase(row));
        } else if (choice < 6) {
          REQUIRE(orders.erase(id) == next.erase(id));
        } else if (next.contains(id) && !has_ticket) {
          orders.modify(id, [&](Order& order) { soil(order = {id, String(account), price, ticket}); });
          next[id] = {account, -price, id, ticket};
        }
      }
    });
    if (seed % 3 != 0) model = next;

    const Orders& orders = twins.state();
    REQUIRE(std::ranges::equal(orders, model | std::views::values, {}, row_of));
    const auto rows = model | std::views::values;
    const std::set<Row> sorted(rows.begin(), rows.end());
    REQUIRE(std::ranges::equal(orders.by<"account">(), sorted, {}, row_of));
    const std::string account = account_name(seed % 20);
    auto own = sorted | std::views::filter([&](const Row& row) { return std::get<0>(row) == account; });
    REQUIRE(std::ranges::equal(orders.by<"account">().equal_range(account), own, {}, row_of));
    REQUIRE(orders.by<"price">().size() == model.size());
    REQUIRE(std::ranges::is_sorted(orders.by<"price">(), {},
                                   [](const Order& each) { return std::pair(each.price, each.id); }));
    for (const Order& order : orders) REQUIRE(orders.by<"ticket">().get_if(order.ticket) == &order);
  }
  CHECK(model.size() > 500);
  twins.step(true, [](Orders& orders) { orders.clear(); });
  CHECK(twins.owns_nothing());
}

TEST_CASE("modify() keeps the indexes of a Table consistent, or traps") {
  StandaloneArena memory;
  Orders orders;
  orders.insert({1, "alice", 10, 1});
  orders.insert({2, "bob", 20, 2});
  CHECK_THROWS_AS(orders.modify(1, [](Order& order) { throw order.price = 30; }), std::int64_t);
  CHECK(orders.by<"price">().back().id == 1);
  CHECK(orders.clone().by<"price">().front().account == "bob");
  CHECK(is_misuse([&] { orders.modify(3, [](Order&) {}); }));
  CHECK(is_misuse([&] { orders.modify(1, [](Order& order) { order.ticket = 2; }); }));
  CHECK(is_misuse([&] { orders.modify(2, [](Order& order) { order.id = 5; }); }));
}

TEST_CASE("modify() takes an iterator of the table or of an index, and traps on any other") {
  StandaloneArena memory;
  Orders orders;
  orders.insert({1, "alice", 10, 1});
  orders.insert({2, "bob", 20, 2});
  CHECK(&orders.modify(orders.find(1), [](Order& order) { order.price = 30; }) == &orders.at(1));
  CHECK(orders.modify(orders.by<"price">().begin(), [](Order& order) { order.price = 40; }).id == 2);
  CHECK(orders.by<"price">().front().id == 1);
  const Orders other = orders.clone();
  CHECK(is_misuse([&] { orders.modify(other.begin(), [](Order&) {}); }));
  CHECK(is_misuse([&] { orders.modify(other.by<"price">().begin(), [](Order&) {}); }));
  CHECK(is_misuse([&] { orders.modify(orders.end(), [](Order&) {}); }));
  CHECK(is_misuse([&] { orders.modify(orders.by<"price">().end(), [](Order&) {}); }));
}

/// `quantity` lies in what is the padding of the key.
struct Line {
  std::int64_t order = 0;
  FixedString<2> site;
  std::uint8_t number = 0;
  std::uint16_t quantity = 0;
  String note;
};
using Lines = Table<primary_key<&Line::order, &Line::site, &Line::number>, Index<"quantity", &Line::quantity>>;

TEST_CASE("a Table with a primary key of several members matches a model under random changes and rollbacks") {
  using Key = std::tuple<std::int64_t, std::string, std::uint8_t>;
  using Row = std::pair<const Key, std::uint16_t>;
  const auto row_of = [](const Line& line) {
    return Row{Key{line.order, line.site.view(), line.number}, line.quantity};
  };
  TwinState<Lines> twins;
  std::map<Key, std::uint16_t> model;
  for (std::uint64_t seed = 0; seed != 60; ++seed) {
    CAPTURE(seed);
    std::map<Key, std::uint16_t> next;
    twins.step(seed % 3 != 0, [&](Lines& lines) {
      next = model;
      std::mt19937_64 random(seed);
      for (int i = 0; i != 200; ++i) {
        const auto order = static_cast<std::int64_t>(random() % 100) - 50;
        const std::string site = std::to_string(random() % 12);
        const auto number = static_cast<std::uint8_t>(random() % 3);
        const auto quantity = static_cast<std::uint16_t>(random());
        const Key key{order, site, number};
        Lines::key_type soiled{order, site, number};
        if (random() % 60 >= seed) {
          REQUIRE(lines.insert({order, site, number, quantity, String(account_name(2))}) ==
                  next.emplace(key, quantity).second);
        } else if (random() % 2 == 0 || !next.contains(key)) {
          REQUIRE(lines.erase(soil(soiled)) == next.erase(key));
        } else {
          lines.modify(soil(soiled), [&](Line& line) { line.quantity = quantity; });
          next[key] = quantity;
        }
      }
    });
    if (seed % 3 != 0) model = next;
    const Lines& lines = twins.state();
    REQUIRE(std::ranges::equal(lines, model, {}, row_of));
    REQUIRE(std::ranges::is_sorted(lines.by<"quantity">(), {}, &Line::quantity));
    if (const auto after = model.lower_bound({0, "5", 1}); after != model.end())
      REQUIRE((row_of(*lines.lower_bound({0, "5", 1})) == *after));
  }
  CHECK(model.size() > 1000);
  twins.step(true, [](Lines& lines) { lines.clear(); });
  CHECK(twins.owns_nothing());
}

TEST_CASE("a primary key of several members is stored only in its row, cannot change, and has the row's names") {
  StandaloneArena memory;
  struct Book {
    Table<primary_key<&Line::order, &Line::site, &Line::number>> lines;
    Cursor<decltype(lines)::key_type> cursor;
  };
  Book& book = *::new (memory.arena().at(memory.arena().allocate(sizeof(Book)))) Book{};
  book.lines.insert({0, "a", 0, 0, {}});
  const std::uint64_t before = memory.arena().header().allocated_bytes;
  book.lines.insert({1, "a", 1, 1, {}});
  CHECK(memory.arena().header().allocated_bytes - before == sizeof(Line));
  for (std::uint16_t i = 2; i != 300; ++i) book.lines.insert({i, "a", 1, i, {}});
  CHECK_FALSE(book.lines.sweep(book.cursor, 2, [](const Line&) {}));
  memory.commit();

  const StateDescriptor descriptor = StateDescriptor::decode(describe_state<Book>().encode()).value();
  const StateView view(descriptor, memory.arena().image(), sizeof(ArenaHeader));
  CHECK(view["cursor.last"].text() == R"({order: 1, site: "a", number: 1})");
  const StateView quantity = view["lines[{order: 200, site: a, number: 1}].quantity"];
  CHECK(quantity.as<int>() == 200);
  CHECK(view.locate(quantity.offset())->path == R"(lines[{order: 200, site: "a", number: 1}].quantity)");
  CHECK_FALSE(view.find("lines[{order: 200, site: b, number: 1}]").has_value());
  CHECK(is_misuse([&] { book.lines.modify({1, "a", 1}, [](Line& line) { line.number = 2; }); }));
}

struct Position {
  bool is_short = false;
  String symbol;
  std::int16_t venue = 0;
  auto operator<=>(const Position&) const = default;
};

template <class Keys, class Model>
void compare_sets(bool is_ordered) {
  TwinState<Keys> twins;
  Model model;
  for (std::uint64_t seed = 0; seed != 60; ++seed) {
    Model next;
    twins.step(seed % 3 != 0, [&](Keys& keys) {
      next = model;
      std::mt19937_64 random(seed);
      for (int i = 0; i != 300; ++i) {
        const bool is_short = random() % 2 == 0;
        const std::string symbol = account_name(random() % 50);
        Position key{is_short, String(symbol), static_cast<std::int16_t>(random() % 30 - 15)};
        if (random() % 60 >= seed)
          REQUIRE(keys.insert(soil(key)).second == next.emplace(is_short, symbol, key.venue).second);
        else
          REQUIRE(keys.erase(soil(key)) == next.erase({is_short, symbol, key.venue}));
      }
    });
    if (seed % 3 != 0) model = next;
    std::vector<typename Model::value_type> found;
    for (const Position& key : twins.state()) found.emplace_back(key.is_short, key.symbol.view(), key.venue);
    if (!is_ordered) std::ranges::sort(found);
    REQUIRE(std::ranges::equal(found, model));
  }
  twins.step(true, [](Keys& keys) { keys.clear(); });
  CHECK(twins.owns_nothing());
}

TEST_CASE("sets of keys that have a string and padding match std::set under random changes and rollbacks") {
  using Key = std::tuple<bool, std::string, std::int16_t>;
  compare_sets<Set<Position>, std::set<Key>>(true);
  compare_sets<Set<Position, std::greater<>>, std::set<Key, std::greater<>>>(true);
  compare_sets<HashSet<Position>, std::set<Key>>(false);
}

struct Padded {
  std::uint8_t flag = 0;
  std::uint64_t value = 0;
  alignas(4) std::uint8_t low = 0;
  alignas(2) std::uint8_t high = 0;
};
struct Nested {
  Array<Padded, 2> pair;
  Optional<Padded> maybe;
};
struct Everything {
  Vector<Padded> list;
  Ring<Padded> queue;
  Pool<Padded> pool;
  Map<std::uint64_t, Nested> map;
  Map<std::uint64_t, Array<std::uint64_t, 10>> unpadded;  // Reuses the blocks of `map`.
};
static_assert(sizeof(Nested) == 10 * 8 &&
              detail::field_offsets<Padded> == std::array<std::size_t, 5>{0, 8, 16, 18, 24});

TEST_CASE("padding is zero after a handler, and clearing it harms no memory that was freed and reused") {
  TwinState<Everything> twins;
  constexpr std::uint64_t ones = UINT64_MAX;
  for (std::uint64_t seed = 0; seed != 100; ++seed) {
    // The two copies get different garbage, and step() requires that they end with the same bytes.
    twins.step(seed % 4 != 0, [&](Everything& state) {
      std::mt19937_64 random(seed);
      for (int i = 0; i != 200; ++i) {
        const std::uint64_t key = random() % 40;
        Padded value{1, key};
        state.list.push_back(soil(value));
        soil(state.list[key % state.list.size()]);
        if (key == 0) state.list.erase(0, state.list.size() / 2);
        if (key == 1) {
          state.list.clear();
          state.queue.clear();
          state.pool.clear();
        }
        soil(state.queue.emplace_back(value));
        soil(state.pool[state.pool.insert(value)]);
        soil(state.map[key].pair[1]);
        soil(state.map[key].maybe.emplace(value));
        state.map.erase(random() % 40);
        state.unpadded[key].fill(ones);
        state.unpadded.erase(random() % 40);
      }
    });
    for (const auto& [key, words] : twins.state().unpadded)
      REQUIRE(std::ranges::count(words, ones) == std::ssize(words));
  }
}

struct Ledger {
  bool is_open = true;
  Int128 total = 0;
  Map<std::int64_t, UInt128, std::greater<>> levels;
  HashMap<Position, std::int32_t> positions;
  Set<Position> closed;
  Orders orders;
};

TEST_CASE("StateView reads these containers, and shows no padding") {
  StandaloneArena memory;
  Ledger& ledger = *::new (memory.arena().at(memory.arena().allocate(sizeof(Ledger)))) Ledger{};
  ledger.total = -(Int128{1} << 100);
  for (std::int64_t price = 0; price != 500; ++price) ledger.levels[price] = ~UInt128{0};
  ledger.positions[{true, "a symbol that is long", -3}] = 7;
  ledger.closed.insert({false, "b", 1});
  ledger.orders.insert({4, "alice", 10, 1});
  memory.commit();
  const StateDescriptor descriptor = StateDescriptor::decode(describe_state<Ledger>().encode()).value();
  const StateView view(descriptor, memory.arena().image(), sizeof(ArenaHeader));
  CHECK(view.text(1) == R"({is_open: true, total: -1267650600228229401496703205376, )"
                        R"(levels: {499: 340282366920938463463374607431768211455, 499 more}, )"
                        R"(positions: {{is_short: true, symbol: "a symbol that is long", venue: -3}: 7}, )"
                        R"(closed: {{is_short: false, symbol: "b", venue: 1}}, )"
                        R"(orders: {4: {id: 4, account: "alice", price: 10, ticket: 1}}})");
  CHECK(view["closed"].json() == R"([{"is_short": false, "symbol": "b", "venue": 1}])");
  CHECK((view["total"].as<Int128>() == ledger.total));
  CHECK((view["levels[77]"].as<UInt128>() == ~UInt128{0}));
  CHECK_THROWS_AS(static_cast<void>(view["levels[77]"].as<Int128>()), StateError);
  CHECK(view[R"(positions[{is_short: true, symbol: "a symbol that is long", venue: -3}])"].as<int>() == 7);
  CHECK(view.find("closed[{is_short: false, symbol: b, venue: 1}]").has_value());
  CHECK(view["orders[4].account"].as<std::string_view>() == "alice");
}

}  // namespace lockstep::table_test
