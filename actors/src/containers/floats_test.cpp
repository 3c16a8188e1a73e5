// SPDX-License-Identifier: Apache-2.0
#include <doctest/doctest.h>

#include <algorithm>
#include <bit>
#include <cmath>
#include <limits>
#include <vector>

#include "float_messages_generated.h"
#include "lockstep/actor.hpp"
#include "lockstep/detail/actor_header.hpp"
#include "lockstep/detail/standalone_arena.hpp"

namespace lockstep::floats_test {

constexpr float quiet_nan = std::numeric_limits<float>::quiet_NaN();
constexpr float other_nan = std::bit_cast<float>(0xFFC00123U);

struct Padded {
  std::uint8_t id = 0;
  float value = 0;
  auto operator<=>(const Padded&) const = default;
};
struct Reading {
  std::int32_t id = 0;
  float key = 0;
  float value = 0;
};
struct Readings {
  float plain = 0;
  Padded padded;
  Array<double, 2> array;
  Optional<float> optional;
  std::chrono::duration<float> duration;
  Vector<float> vector;
  Ring<float> ring;
  Pool<float> pool;
  Map<float, float> map;
  HashMap<float, float> hashed;
  HashSet<Padded> structs;
  Table<primary_key<&Reading::id, &Reading::key>> compound;
  Table<&Reading::id, Index<"key", &Reading::key>> indexed;
};

std::vector<std::byte> image_after(const auto& change) {
  StandaloneArena memory;
  std::byte* const block = memory.arena().at(memory.arena().allocate(sizeof(ActorHeader) + sizeof(Readings)));
  Readings& state = *::new (block + sizeof(ActorHeader)) Readings{};
  change(state);
  detail::clear_padding_of(state);
  memory.commit();
  return memory.copy_image();
}

TEST_CASE("every NaN gives the same state") {
  const auto image_with = [](float value) {
    return image_after([value](Readings& state) {
      state.plain = state.padded.value = value;
      state.array[1] = static_cast<double>(value);
      state.optional = value;
      state.duration = std::chrono::duration<float>(value);
      for (int i = 0; i < 100; ++i) {
        const auto key = static_cast<float>(i);
        state.vector.push_back(value);
        state.ring.push_back(value);
        state.pool.insert(value);
        state.map[key] = value;
        state.hashed[key] = value;
        state.compound.insert({i, key, value});
        state.indexed.insert({i, key, value});
      }
    });
  };
  CHECK(image_with(other_nan) == image_with(quiet_nan));
  CHECK(image_with(-0.0F) != image_with(0.0F));
}

TEST_CASE("both zeros are one key, also for the tools") {
  const auto image = image_after([](Readings& state) {
    for (int i = -200; i < 200; ++i) {
      const float key = static_cast<float>(i) / -10;
      state.map[key] = state.hashed[key] = key;
      state.structs.insert({1, key});
      state.compound.insert({1, key, key});
    }
    for (const float zero : {0.0F, -0.0F}) {
      CHECK((state.map.contains(zero) && state.hashed.contains(zero)));
      CHECK((state.structs.contains({1, zero}) && state.compound.contains({1, zero})));
    }
  });
  const StateDescriptor descriptor = describe_state<Readings>();
  const StateView view(descriptor, image);
  for (const std::string key : {"-19.9", "-0", "0.1", "20"}) {
    CHECK(view["map[" + key + "]"].text() == key);
    CHECK(view["hashed[" + key + "]"].text() == key);
    CHECK(view["compound[{id: 1, key: " + key + "}].value"].text() == key);
  }
  CHECK(view["hashed[0]"].text() == "-0");
}

TEST_CASE("NaN as a key traps") {
  const StandaloneArena memory;
  Readings state{};
  CHECK_THROWS_AS(state.map[quiet_nan] = 1, TrapError);
  CHECK_THROWS_AS(state.hashed[quiet_nan] = 1, TrapError);
  CHECK_THROWS_AS(state.structs.insert({1, quiet_nan}), TrapError);
  CHECK_THROWS_AS(state.compound.insert({1, quiet_nan, 0}), TrapError);
  state.map[1] = 1;
  CHECK_THROWS_AS(state.map.erase(quiet_nan), TrapError);
  state.indexed.insert({1, 1, 1});
  CHECK_THROWS_AS(state.indexed.modify(1, [](Reading& row) { row.key = quiet_nan; }), TrapError);
  detail::clear_trap();
}

TEST_CASE("an index over actors orders floats by value, and NaN last") {
  using detail::sortable;
  const float ascending[] = {-HUGE_VALF, -2, -1e-45F, 0, 1e-45F, 2, HUGE_VALF, other_nan};
  for (std::size_t i = 1; i < std::size(ascending); ++i) CHECK(sortable(ascending[i - 1]) < sortable(ascending[i]));
  CHECK(sortable(-0.0) == sortable(0.0));
  CHECK(sortable(other_nan) == sortable(quiet_nan));
}

TEST_CASE("fmin and fmax order the zeros and ignore NaN") {
  const volatile float plus = 0.0F, minus = -0.0F, nan = other_nan;
  float (*const volatile lower)(float, float) = fminf;
  float (*const volatile higher)(float, float) = fmaxf;
  CHECK((std::signbit(lower(plus, minus)) && std::signbit(lower(minus, plus))));
  CHECK((!std::signbit(higher(plus, minus)) && !std::signbit(higher(minus, plus))));
  CHECK((lower(nan, 1) == 1 && lower(1, nan) == 1 && higher(nan, 1) == 1 && higher(1, nan) == 1));
  CHECK((lower(1, 2) == 1 && lower(2, 1) == 1 && higher(1, 2) == 2 && higher(2, 1) == 2));
}

std::vector<std::vector<std::byte>> messages_with(float value) {
  using floats::Any, floats::Plain;
  MessageBuilder builder(4096);
  std::vector<std::vector<std::byte>> all;
  const auto add = [&](std::span<const std::byte> bytes) { all.emplace_back(bytes.begin(), bytes.end()); };
  const auto wide = static_cast<double>(value);
  const std::array ids{-1, -1, -1};  // These have the bits of a NaN.
  const std::array values{value, value};
  const floats::Pair pair(ids, values);
  const auto plain = table<Plain>(value, value);
  const auto by_hand = [&](flatbuffers::FlatBufferBuilder& fbb) { return floats::CreatePlain(fbb, value, wide); };
  flatbuffers::FlatBufferBuilder received;
  received.Finish(by_hand(received));

  add(builder.encode<floats::Pair>(pair));
  CHECK(decode<floats::Pair>(all[0].data()).ids()->Get(2) == -1);
  add(builder.encode<Plain>(value, value));
  add(builder.encode<Plain>(*flatbuffers::GetRoot<Plain>(received.GetBufferPointer())));
  add(builder.encode<floats::Named>("name", value));
  add(builder.encode<floats::InUnion>(Any::Plain, plain, std::array{Any::Pair, Any::Plain}, std::tuple(pair, plain)));
  add(builder.encode<floats::InBuffer>(plain));
  const std::array sorted{floats::Keyed(1, value, 1), floats::Keyed(1, quiet_nan, 2)};
  add(builder.encode<floats::Mixed>(wide, pair, std::array{1.0, wide}, sorted, std::tuple(plain, by_hand)));
  return all;
}

TEST_CASE("every NaN gives the same message") {
  static_assert(detail::FreeOfFloats<floats::InBuffer> && !detail::FreeOfFloats<floats::InUnion>);
  const auto canonical = messages_with(quiet_nan), other = messages_with(other_nan), one = messages_with(1);
  for (std::size_t i = 0; i < canonical.size(); ++i) {
    CAPTURE(i);
    CHECK(other[i] == canonical[i]);
    CHECK(one[i] != canonical[i]);
  }
}

}  // namespace lockstep::floats_test
