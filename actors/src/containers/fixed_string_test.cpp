// SPDX-License-Identifier: Apache-2.0
#include "lockstep/fixed_string.hpp"

#include <doctest/doctest.h>

#include <string>

#include "actors/testing/twin_state.hpp"
#include "lockstep/hash_map.hpp"
#include "lockstep/map.hpp"
#include "lockstep/state_view.hpp"

namespace lockstep::fixed_string_test {

using testing::is_misuse;
using namespace std::string_view_literals;

static_assert(sizeof(FixedString<24>) == 25 && std::has_unique_object_representations_v<FixedString<24>>);
static_assert(Persistent<FixedString<24>>);

TEST_CASE("a FixedString holds any bytes up to its capacity, and traps beyond it") {
  StandaloneArena memory;
  FixedString<4> text = "a\0b"sv;
  text += "c";
  CHECK(text.view() == "a\0bc"sv);
  CHECK(is_misuse([&] { text += "d"; }));
  CHECK(is_misuse([&] { text = "12345"; }));
  CHECK(text.view() == "a\0bc"sv);
  CHECK(text.fits("1234"));
  CHECK_FALSE(text.fits("12345"));
}

TEST_CASE("equal FixedStrings have equal bytes, and compare with other strings as unsigned bytes") {
  StandaloneArena memory;
  FixedString<8> text = "long one";
  text = text.view().substr(5);
  const FixedString<8> fresh = "one";
  CHECK(std::memcmp(&text, &fresh, sizeof text) == 0);
  CHECK((text == fresh && text == "one" && "one"sv == text && text == FixedString<3>("one")));
  CHECK((text < FixedString<8>("one\0"sv) && text < "\xff" && text > std::string("on")));
}

struct Seat {
  FixedString<3> row;
  std::uint8_t number = 0;
  auto operator<=>(const Seat&) const = default;
};
struct Hall {
  FixedString<10> name = "Opera";
  Map<FixedString<4>, int> sorted;
  HashMap<FixedString<4>, int> hashed;
  HashMap<Seat, int> seats;
};

TEST_CASE("a FixedString is a key of any map, and StateView shows it as text") {
  StandaloneArena memory;
  Hall& hall = *::new (memory.arena().at(memory.arena().allocate(sizeof(Hall)))) Hall{};
  for (int i = 0; i != 500; ++i) {
    hall.sorted[std::to_string(i)] = i;
    hall.hashed[std::to_string(i)] = i;
  }
  hall.seats[{"AB", 7}] = 1;
  CHECK_FALSE(hall.sorted.contains("too long"));
  memory.commit();
  const StateDescriptor descriptor = StateDescriptor::decode(describe_state<Hall>().encode()).value();
  const StateView view(descriptor, memory.arena().image(), sizeof(ArenaHeader));
  CHECK(descriptor.name_of(view["name"].type()) == "fixed_string<10>");
  CHECK(view["name"].json() == R"("Opera")");
  CHECK(view["sorted"].text(2) == R"({"0": 0, "1": 1, 498 more})");
  CHECK(view["sorted[321]"].as<int>() == 321);
  CHECK(view["hashed[321]"].as<int>() == 321);
  CHECK(view["seats[{row: AB, number: 7}]"].as<int>() == 1);
}

}  // namespace lockstep::fixed_string_test
