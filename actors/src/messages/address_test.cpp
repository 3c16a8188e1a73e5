// SPDX-License-Identifier: Apache-2.0
#include "lockstep/address.hpp"

#include <doctest/doctest.h>

#include <string>

namespace lockstep::address_test {

using namespace std::string_view_literals;

struct Book {
  static constexpr auto name = "Book";
  using Keys = StringKeys<8>;
};
struct Order {
  static constexpr auto name = "Order";
  using Keys = UuidKeys;
};

TEST_CASE("a string key is bounded, printable UTF-8") {
  for (const std::string_view key : {"A", "12345678", "BTC/USD", "a b", "...", "Zürich", "\xF0\x9F\x98\x80"})
    CHECK(ref<Book>(key).is_valid());
  for (const std::string_view key : {""sv, "123456789"sv, "a\0b"sv, "a\0"sv, "a\n"sv, "\x7F"sv, "\xC2\x9B"sv, "\xFF"sv,
                                     "\xC3"sv, "\xC0\xAF"sv, "\xED\xA0\x80"sv, "."sv, ".."sv}) {
    CAPTURE(key);
    CHECK(!ref<Book>(key).is_valid());
    CHECK(!Book::Keys::rule.contains(key));
  }
  CHECK(StringKeys<>::rule.parse(1, std::string(64, 'x'))->string_key.view().size() == 64);
  CHECK(!StringKeys<>::rule.parse(1, std::string(65, 'x')));
  CHECK(!Book::Keys::rule.contains(0));
  CHECK(!KeyRule{}.contains("1"));
}

TEST_CASE("a UUID has one address in either case") {
  const Address lower = ref<Order>("123e4567-e89b-12d3-a456-426614174000").address();
  CHECK(ref<Order>("123E4567-E89B-12D3-A456-426614174000").address() == lower);
  CHECK(lower.string_key.view() == "123e4567-e89b-12d3-a456-426614174000");
  for (const char* key : {"123e4567e89b12d3a456426614174000", "123e4567-e89b-12d3-a456-42661417400g", "1"})
    CHECK(!ref<Order>(key).is_valid());
}

TEST_CASE("the hash of a key does not change, because it selects the shard") {
  CHECK(ref<Book>("AAPL").address().key == 17154678487309867075U);
}

TEST_CASE("addresses are ordered by the bytes of their keys") {
  const std::string_view keys[] = {"A", "AA", "B", "a", "\xC3\xBC"};
  CHECK(std::ranges::is_sorted(keys, {}, [](std::string_view key) { return ref<Book>(key).address(); }));
}

TEST_CASE("a printed key can be read back") {
  CHECK(detail::actor_name("Book", {1, 0, UINT64_MAX}) == "Book/18446744073709551615");
  CHECK(detail::actor_name("Book", ref<Book>("BTC/USD").address()) == "Book/BTC/USD");
  for (const std::string& key : {std::string("BRK.B"), std::string(R"(a"\ #[)"), std::string(64, '"')}) {
    const std::string name = std::string(detail::PrintedKey(Address::of(1, StringKey::of(key))).view()) + ".bids";
    std::string_view rest = name;
    CHECK(detail::take_quoted_key(rest) == key);
    CHECK(rest == ".bids");
  }
}

}  // namespace lockstep::address_test
