// SPDX-License-Identifier: Apache-2.0
#include "lockstep/vector.hpp"

#include <doctest/doctest.h>

#include <random>
#include <string>

#include "actors/testing/twin_state.hpp"
#include "lockstep/string.hpp"

namespace lockstep::vector_test {

using lockstep::testing::allocated_bytes;
using lockstep::testing::RandomOp;
using lockstep::testing::TwinState;

struct Row {
  std::uint64_t id = 7;  // Nonzero, to check that new elements are constructed and not just zeroed.
  String name;
  bool operator==(const Row&) const = default;
};

struct Table {
  Vector<std::uint32_t> numbers;
  Vector<Row> rows;
};

struct ModelRow {
  std::uint64_t id = 7;
  std::string name;
};

struct Model {
  std::vector<std::uint32_t> numbers;
  std::vector<ModelRow> rows;
};

std::string name_of(std::uint64_t value) {
  return std::string(value % 40, static_cast<char>('a' + value % 26));
}

/// These overloads return the position that insert() and erase() take: an index, or for std::vector an iterator.
template <class T>
std::size_t position(Vector<T>&, std::size_t index) {
  return index;
}
template <class T>
auto position(std::vector<T>& list, std::size_t index) {
  return list.begin() + static_cast<std::ptrdiff_t>(index);
}

template <class State>
void run(State& table, const RandomOp& op) {
  using Name = decltype(table.rows[0].name);
  auto& [numbers, rows] = table;
  const auto number = static_cast<std::uint32_t>(op.value);
  switch (op.kind) {
    case 0:
      numbers.push_back(number);
      rows.push_back({op.value, Name(name_of(op.value))});
      break;
    case 1:
      if (!numbers.empty()) numbers.pop_back();
      if (!rows.empty()) rows.pop_back();
      break;
    case 2:
      numbers.insert(position(numbers, op.key % (numbers.size() + 1)), number);
      rows.insert(position(rows, op.key % (rows.size() + 1)), {op.value, Name(name_of(op.value))});
      break;
    case 3:
      if (!numbers.empty()) numbers.erase(position(numbers, op.key % numbers.size()));
      if (!rows.empty()) rows.erase(position(rows, op.key % rows.size()));
      break;
    case 4:
      if (!numbers.empty()) numbers[op.key % numbers.size()] = number;
      if (!rows.empty()) rows[op.key % rows.size()].name.append("+more");
      break;
    case 5:
      for (auto& each : numbers) each += 1;
      for (auto& row : rows) row.id ^= op.value;
      break;
    case 6:
      numbers.resize(op.key % 64);
      rows.resize(op.key % 64);
      break;
    default:
      if (op.key % 8 == 0) numbers.clear();
      if constexpr (std::is_same_v<State, Table>) {
        if (op.key % 8 == 1) rows = rows.clone();
      }
      break;
  }
}

void check_equal(const Table& table, const Model& model) {
  REQUIRE(std::ranges::equal(table.numbers.view(), model.numbers));
  REQUIRE(table.rows.size() == model.rows.size());
  for (std::size_t i = 0; i < model.rows.size(); ++i) {
    REQUIRE(table.rows[i].id == model.rows[i].id);
    REQUIRE(table.rows[i].name == model.rows[i].name);
  }
}

TEST_SUITE("vector") {
  TEST_CASE("growing by resize() takes no more memory than growing by push_back()") {
    TwinState<Vector<std::uint64_t>> twins(20 * page_bytes);
    twins.step(true, [](auto& list) {
      while (list.size() < 4096) list.resize(list.size() + 1);
    });
    CHECK(twins.state().capacity() == 4096);
  }

  TEST_CASE("random operations match std::vector, with rollbacks and memory relocation") {
    std::mt19937_64 random(1);
    TwinState<Table> twins;
    Model model;
    for (int step = 0; step < 1500; ++step) {
      std::vector<RandomOp> ops(random() % 6 + 1);
      for (RandomOp& op : ops) op = {static_cast<std::uint32_t>(random() % 8), random(), random()};
      const bool keep = random() % 4 != 0;
      twins.step(keep, [&](Table& table) {
        for (const RandomOp& op : ops) run(table, op);
      });
      if (keep)
        for (const RandomOp& op : ops) run(model, op);
      check_equal(twins.state(), model);
      if (step % 50 == 0) twins.relocate();
    }
    twins.step(true, [](Table& table) { table.numbers.clear(), table.rows.clear(); });
    CHECK(twins.owns_nothing());
  }

  TEST_CASE("an out-of-range index traps") {
    StandaloneArena fixture;
    Vector<int> vector;
    CHECK(testing::is_misuse([&] { return vector[0]; }));
    CHECK(testing::is_misuse([&] { vector.pop_back(); }));
    vector.push_back(1);
    CHECK(vector[0] == 1);
    CHECK(testing::is_misuse([&] { return vector.peek(1); }));
    CHECK(testing::is_misuse([&] { vector.insert(2, 1); }));
    CHECK(testing::is_misuse([&] { vector.erase(0, 2); }));
  }

  TEST_CASE("emplace_back accepts a view of an existing element during reallocation") {
    StandaloneArena fixture;
    Vector<String> vector;
    vector.emplace_back("a string of more than twelve bytes");
    for (int i = 0; i < 100; ++i) vector.emplace_back(vector.peek(0).view());
    CHECK(vector.back() == "a string of more than twelve bytes");
  }

  TEST_CASE("temporary and moved-from vectors do not leak memory") {
    StandaloneArena fixture;
    const auto start = allocated_bytes(fixture);
    {
      Vector<Vector<std::uint64_t>> outer;
      Vector<std::uint64_t> inner;
      inner.assign({1, 2, 3});
      outer.push_back(std::move(inner));
      outer.push_back(outer.peek(0).clone());
      CHECK(inner.empty());  // NOLINT(bugprone-use-after-move): empty by contract
      CHECK(outer.peek(0) == outer.peek(1));
      Vector<Vector<std::uint64_t>> other = std::move(outer);
      CHECK(other.size() == 2);
    }
    CHECK(allocated_bytes(fixture) == start);
  }

  TEST_CASE("growing a vector beyond the arena's capacity throws and can be undone") {
    StandaloneArena fixture(1 << 16);
    const auto before = fixture.copy_image();
    const auto fill = [] {
      Vector<std::uint64_t> vector;
      for (std::uint64_t i = 0; i < 100'000; ++i) vector.push_back(i);
    };
    CHECK_THROWS_AS(fill(), lockstep::TrapError);
    CHECK(lockstep::detail::pending_trap() == lockstep::TrapKind::arena_exhausted);
    fixture.undo();
    CHECK(fixture.has_image(before));
  }
}

TEST_CASE("the trap for an index out of range shows the first such index and the size") {
  StandaloneArena fixture;
  Vector<int> numbers;
  numbers.resize(3);
  detail::clear_trap();
  CHECK_THROWS_AS(numbers[7] = 1, TrapError);
  CHECK_THROWS_AS(numbers[8] = 1, TrapError);
  CHECK(std::string_view(detail::first_trap.what) == "Vector index 7 is out of range for size 3");
  detail::clear_trap();
}

}  // namespace lockstep::vector_test
