// SPDX-License-Identifier: Apache-2.0
#include "lockstep/fields.hpp"

#include <doctest/doctest.h>

#include <bit>
#include <cstdint>

#include "actors/testing/library_values.hpp"
#include "lockstep/actor.hpp"
#include "lockstep/detail/standalone_arena.hpp"

namespace lockstep::fields_test {

using testing::LibraryCell, testing::LibraryColor, testing::LibraryPrice, testing::LibraryVector;

TEST_CASE("a declared type has the descriptor of a struct with its fields") {
  struct Plain {
    struct {
      float x, y;
    } vector;
    struct {
      std::int32_t row, at_1;
    } cell;
    struct {
      std::uint8_t currency;
      std::int64_t cents;
    } price;
    struct {
      float level;
    } color;
  };
  struct Declared {
    LibraryVector vector;
    LibraryCell cell;
    LibraryPrice price;
    LibraryColor color;
  };
  CHECK(describe_state<Declared>().encode() == describe_state<Plain>().encode());
}

TEST_CASE("a declared key without operators is ordered and hashed as a struct with its fields") {
  const StandaloneArena memory;
  Map<LibraryCell, int> ordered;
  HashSet<LibraryPrice> prices;
  for (int i = 0; i < 200; ++i) {
    ordered[{-i / 10, i % 10}] = i;
    prices.insert({1, i % 50});
  }
  CHECK(ordered.size() == 200);
  CHECK(ordered.begin()->second == 190);
  CHECK(prices.size() == 50);
  CHECK(detail::KeyTraits<LibraryCell>::hash({7, 0}) == detail::KeyTraits<std::uint64_t>::hash(7));
}

[[gnu::noinline]] void fill_stack() {
  volatile std::uint8_t bytes[4096];
  for (volatile std::uint8_t& byte : bytes) byte = 0x55;
}

[[gnu::noinline]] float sum_of(LibraryVector& (*make)(void*), void* container) {
  fill_stack();
  const LibraryVector& made = make(container);
  return made.x + made.y;
}

template <class Owner, class Make>
float sum_of_new_element(Make) {
  Owner owner;
  return sum_of([](void* container) -> LibraryVector& { return Make{}(*static_cast<Owner*>(container)); }, &owner);
}

TEST_CASE("a container zeroes the fields that a library's constructor leaves uninitialised") {
  const StandaloneArena memory;
  const auto append = [](auto& list) -> auto& { return list.emplace_back(); };
  CHECK(sum_of_new_element<Vector<LibraryVector>>(append) == 0);
  CHECK(sum_of_new_element<Ring<LibraryVector>>(append) == 0);
  CHECK(sum_of_new_element<Optional<LibraryVector>>([](auto& box) -> auto& { return box.emplace(); }) == 0);
  CHECK(sum_of_new_element<Map<int, LibraryVector>>(
            [](auto& map) -> auto& { return map.try_emplace(1).first->second; }) == 0);
}

TEST_CASE("a declared type stores the canonical NaN") {
  StandaloneArena memory;
  Vector<LibraryColor> colors;
  colors.push_back({.level = std::bit_cast<float>(0xFFC0'0001U)});
  memory.commit();
  CHECK(std::bit_cast<std::uint32_t>(colors[0].level) == 0x7FC0'0000U);
}

}  // namespace lockstep::fields_test
