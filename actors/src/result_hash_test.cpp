// SPDX-License-Identifier: Apache-2.0
#include "lockstep/detail/result_hash.hpp"

#include <doctest/doctest.h>

#include <chrono>
#include <cmath>
#include <cstring>
#include <expected>
#include <map>
#include <memory>
#include <optional>
#include <string>
#include <unordered_set>
#include <vector>

#include "lockstep/actor.hpp"

namespace lockstep::detail::result_hash_test {

struct Padded {
  bool is_buy;
  std::uint64_t id;
  char symbol[6];
};
struct Report {
  std::string text;
  std::vector<Padded> fills;
  std::optional<double> price;
  std::variant<std::monostate, int> extra;
};
struct WithPointer {
  int id;
  const Padded* order;
};
struct Tree {
  std::vector<Tree> children;
};

static_assert(HashableResult<const Report&> && HashableResult<FixedString<8>> && HashableResult<std::span<Padded>>);
static_assert(!HashableResult<void*> && !HashableResult<char*> && !HashableResult<std::vector<WithPointer>>);
static_assert(!HashableResult<std::shared_ptr<int>> && !HashableResult<std::optional<int*>>);
static_assert(!HashableResult<std::vector<int>::iterator> && !HashableResult<Tree> && !HashableResult<long double>);
static_assert(!HashableResult<std::pair<const char*, std::size_t>>);

template <HashableResult T>
std::uint64_t hash_of(const T& value) {
  ResultHash hash;
  hash.add(value);
  return hash.value();
}

TEST_CASE("the hash of a result ignores padding, addresses, the bits of a NaN and the order of a hash table") {
  const auto over = [](int garbage) {
    Padded value;
    std::memset(&value, garbage, sizeof value);
    value.is_buy = true;
    value.id = 7;
    std::memcpy(value.symbol, "AB", 3);
    return hash_of(value);
  };
  CHECK(over(0) == over(0x55));
  CHECK(hash_of(std::string("text").c_str()) == hash_of(std::string_view("text")));
  CHECK(hash_of(std::nan("1")) == hash_of(-std::nan("2")));
  CHECK(hash_of(std::unordered_set{1, 2, 3}) == hash_of(std::unordered_set{3, 2, 1}));
}

TEST_CASE("the hash of a result covers each of its values") {
  CHECK(hash_of(Report{}) != hash_of(Report{"a", {}, {}, {}}));
  CHECK(hash_of(Report{}) != hash_of(Report{"", {{}}, {}, {}}));
  CHECK(hash_of(Report{}) != hash_of(Report{"", {}, 0.0, {}}));
  CHECK(hash_of(Report{}) != hash_of(Report{"", {}, {}, 0}));
  CHECK(hash_of(std::vector{1, 2}) != hash_of(std::vector{2, 1}));
  CHECK(hash_of(std::vector{true}) != hash_of(std::vector{false}));
  CHECK(hash_of(std::map<int, int>{{1, 2}}) != hash_of(std::map<int, int>{{1, 3}}));
  CHECK(hash_of(std::tuple(1, UInt128{1} << 100U)) != hash_of(std::tuple(1, UInt128{0})));
  CHECK(hash_of(std::chrono::seconds(1)) != hash_of(std::chrono::seconds(2)));
  using Outcome = std::expected<void, int>;
  CHECK(hash_of(Outcome(std::unexpect, 1)) != hash_of(Outcome(std::unexpect, 2)));
}

}  // namespace lockstep::detail::result_hash_test
