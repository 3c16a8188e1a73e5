// SPDX-License-Identifier: Apache-2.0
#include "lockstep/detail/encode.hpp"

#include <doctest/doctest.h>

#include <array>
#include <cstring>
#include <string>
#include <string_view>
#include <vector>

#include "lockstep/detail/assert.hpp"
#include "lockstep/detail/digest.hpp"
#include "test_messages_generated.h"

namespace lockstep::encode_test {

using namespace testing;

constexpr std::size_t max_bytes = 65536;

/// A copy of a message, 16-byte aligned as it would be in a journal batch.
struct Payload {
  explicit Payload(std::span<const std::byte> from) : size(from.size()) {
    LOCKSTEP_ASSERT(size <= sizeof bytes, "payload must fit in the test buffer");
    std::memcpy(bytes, from.data(), size);
  }
  [[nodiscard]] std::span<const std::byte> span() const { return {bytes, size}; }
  alignas(16) std::byte bytes[8192];
  std::size_t size;
};

Payload full_order(MessageBuilder& builder) {
  const std::vector<std::string> names{"first", "second"};
  const std::vector<Level> levels{{100, 1}, {101, 2}};
  const std::array<std::uint32_t, 3> numbers{1, 2, 3};
  const auto legs = [](flatbuffers::FlatBufferBuilder& fbb) {
    const std::array offsets{CreateLeg(fbb, 1, -1), CreateLeg(fbb, 2, -2)};
    return fbb.CreateVector(offsets.data(), offsets.size());
  };
  const auto first = [](flatbuffers::FlatBufferBuilder& fbb) { return CreateLeg(fbb, 3, -3); };
  return Payload(builder.encode<Order>(7u, -5, "memo", legs, levels, numbers, Side::Sell, levels[0], first, names, true,
                                       0.5, std::uint8_t{9}));
}

TEST_CASE("named fields give the same bytes as fields in order") {
  MessageBuilder builder(max_bytes);
  const auto named = [&]<class M>(std::type_identity<M>, const Fields<M>& fields) {
    return Payload(detail::with_arguments<M>(fields, [&](const auto&... each) { return builder.encode<M>(each...); }));
  };
  const auto is_same = [](const Payload& a, std::span<const std::byte> b) { return std::ranges::equal(a.span(), b); };
  const std::vector<Level> levels{{100, 1}, {101, 2}};
  const Payload order =
      named(std::type_identity<Order>(),
            {.id = 7,
             .amount = -5,
             .memo = std::string("memo"),
             .legs = std::array{table<Leg>({.account = 1, .amount = -1}), table<Leg>({.account = 2, .amount = -2})},
             .levels = levels,
             .numbers = std::vector<std::uint32_t>{1, 2, 3},
             .side = Side::Sell,
             .best = levels[0],
             .first = table<Leg>(3U, -3),
             .names = std::array{"first", "second"},
             .urgent = true,
             .ratio = 0.5,
             .small = 9});
  CHECK(is_same(order, full_order(builder).span()));
  const Order& read = decode<Order>(order.bytes);
  const Payload forwarded =
      named(std::type_identity<Order>(), {.memo = read.memo(), .best = read.best(), .first = read.first()});
  CHECK(is_same(forwarded, builder.encode<Order>(0U, 0, "memo", absent, absent, absent, Side::Buy, levels[0],
                                                 read.first(), absent, false, 0.0, std::uint8_t{0})));
  const Payload with_text = named(std::type_identity<Do>(), {.b = 2, .text = "text"});
  CHECK(is_same(with_text, builder.encode<Do>(0U, 0U, 2U, "text")));
  const Payload without_text = named(std::type_identity<Do>(), {.b = 2});
  CHECK(is_same(without_text, builder.encode<Do>(0U, 0U, 2U, absent)));
  const Payload level = named(std::type_identity<Level>(), {.size = 3});
  CHECK(is_same(level, builder.encode<Level>(0, 3U)));
}

TEST_CASE("every field type round-trips") {
  MessageBuilder builder(max_bytes);
  const Payload payload = full_order(builder);
  REQUIRE(verify<Order>(payload.span()));
  const Order& order = decode<Order>(payload.bytes);
  CHECK(order.id() == 7);
  CHECK(order.amount() == -5);
  CHECK(order.memo()->string_view() == "memo");
  CHECK(order.legs()->size() == 2);
  CHECK(order.legs()->Get(1)->amount() == -2);
  CHECK(order.levels()->Get(1)->price() == 101);
  CHECK(order.numbers()->Get(2) == 3);
  CHECK(order.side() == Side::Sell);
  CHECK(order.best()->size() == 1);
  CHECK(order.first()->account() == 3);
  CHECK(order.names()->Get(1)->string_view() == "second");
  CHECK(order.urgent());
  CHECK(order.ratio() == 0.5);
  CHECK(order.small() == 9);
}

TEST_CASE("re-encoding received fields produces identical bytes") {
  MessageBuilder builder(max_bytes);
  const Payload payload = full_order(builder);
  const Order& order = decode<Order>(payload.bytes);
  const auto legs = [](flatbuffers::FlatBufferBuilder& fbb) {
    const std::array offsets{CreateLeg(fbb, 1, -1), CreateLeg(fbb, 2, -2)};
    return fbb.CreateVector(offsets.data(), offsets.size());
  };
  const auto first = [](flatbuffers::FlatBufferBuilder& fbb) { return CreateLeg(fbb, 3, -3); };
  const Payload again(builder.encode<Order>(order.id(), order.amount(), order.memo(), legs, order.levels(),
                                            order.numbers(), order.side(), order.best(), first, order.names(),
                                            order.urgent(), order.ratio(), order.small()));
  REQUIRE(again.size == payload.size);
  CHECK(std::memcmp(again.bytes, payload.bytes, payload.size) == 0);
}

TEST_CASE("strings are built in field order regardless of argument evaluation order") {
  // The hash must be the same with g++ and clang. FlatBuffers builds backwards, so the first field is stored last.
  MessageBuilder builder(max_bytes);
  const Payload payload(builder.encode<Do>(1u, 2u, 3u, "text"));
  CHECK(xxh3_64(payload.span()) == 5828911491869535753ULL);
  const Payload order = full_order(builder);
  const auto at = [&](std::string_view text) {
    return std::string_view(reinterpret_cast<const char*>(order.bytes), order.size).find(text);
  };
  CHECK(at("memo") > at("first"));
  CHECK(at("second") < at("first"));
}

TEST_CASE("default values are written explicitly") {
  MessageBuilder builder(max_bytes);
  const std::size_t zeros = builder.encode<Leg>(0u, 0).size();
  CHECK(builder.encode<Leg>(1u, 1).size() == zeros);
}

/// Returns the reference encoding from FlatBufferBuilder.
template <class M, class... Fields>
Payload built(Fields... fields) {
  flatbuffers::FlatBufferBuilder fbb;
  fbb.ForceDefaults(true);
  fbb.Finish(M::Traits::Create(fbb, fields...));
  return Payload(std::as_bytes(std::span(fbb.GetBufferPointer(), fbb.GetSize())));
}

/// Checks that encode() and layout_of() match the reference encoding.
template <class M, class... Fields>
void check_same_bytes(MessageBuilder& builder, Fields... fields) {
  REQUIRE(has_fixed_size<M>);
  const Payload expected = built<M>(fields...);
  REQUIRE(verify<M>(expected.span()));
  const Payload encoded(builder.encode<M>(fields...));
  REQUIRE(encoded.size == expected.size);
  CHECK(std::memcmp(encoded.bytes, expected.bytes, expected.size) == 0);
  alignas(16) std::byte written[256];
  std::memset(written, 0xEE, sizeof written);
  builder.layout_of<M>().write(written, fields...);
  CHECK(std::memcmp(written, expected.bytes, expected.size) == 0);
  const std::size_t end = (expected.size + 15) & ~std::size_t{15};
  for (std::size_t at = expected.size; at < end; ++at) CHECK(written[at] == std::byte{0});
  CHECK(written[end] == std::byte{0xEE});
}

TEST_CASE("the fast encoder for scalar-only tables produces the same bytes as FlatBufferBuilder") {
  MessageBuilder builder(max_bytes);
  for (const std::uint64_t value : {std::uint64_t{0}, std::uint64_t{1}, std::uint64_t{0x8000'0000'0000'0001}}) {
    const auto amount = static_cast<std::int64_t>(value);
    check_same_bytes<Leg>(builder, value, amount);
    check_same_bytes<Accrue>(builder, static_cast<std::uint32_t>(value));
    check_same_bytes<Done>(builder, static_cast<std::uint32_t>(value), value, ~value);
    const auto small = static_cast<std::uint8_t>(value);
    for (const bool urgent : {false, true})
      check_same_bytes<Scalars>(builder, small, urgent, Side::Sell, static_cast<std::int16_t>(amount), 0.5F,
                                -1.0 * static_cast<double>(value), value, static_cast<std::int32_t>(amount));
  }
}

TEST_CASE("nested tables have the bytes of the generated code, with any alignment and any absent field") {
  MessageBuilder builder(max_bytes);
  const Level level{100, 1};
  for (std::uint32_t variant = 0; variant != 1024; ++variant) {
    CAPTURE(variant);
    const std::string text(variant % 8, 'x');
    const std::vector<std::string> texts(variant / 8 % 4, text);
    const auto has = [&](std::uint32_t field) { return (variant >> (5 + field) & 1U) != 0; };
    const auto maybe = [&]<class T>(std::uint32_t field, T value) {
      return has(field) ? std::optional<T>(value) : std::nullopt;
    };
    const std::vector legs(texts.size(), table<Leg>(1U, -1));

    flatbuffers::FlatBufferBuilder fbb;
    fbb.ForceDefaults(true);
    const auto memo = has(0) ? fbb.CreateString(text) : 0;
    std::vector<flatbuffers::Offset<Leg>> leg_offsets;
    while (has(1) && leg_offsets.size() != legs.size()) leg_offsets.push_back(CreateLeg(fbb, 1, -1));
    const auto leg_vector = has(1) ? fbb.CreateVector(leg_offsets) : 0;
    const auto first = has(3) ? CreateLeg(fbb, 3, -3) : 0;
    const auto names = has(4) ? fbb.CreateVectorOfStrings(texts) : 0;
    fbb.Finish(CreateOrder(fbb, 7, -5, memo, leg_vector, 0, 0, Side::Sell, has(2) ? &level : nullptr, first, names,
                           true, 0.5, 9));

    const auto encoded =
        builder.encode<Order>(7U, -5, maybe(0, text), maybe(1, legs), absent, absent, Side::Sell, maybe(2, level),
                              maybe(3, table<Leg>(3U, -3)), maybe(4, texts), true, 0.5, std::uint8_t{9});
    REQUIRE(std::ranges::equal(encoded, std::as_bytes(std::span(fbb.GetBufferPointer(), fbb.GetSize()))));
  }
}

TEST_CASE("the fast encoder for strings produces the same bytes as the general encoder") {
  static_assert(detail::fits_string_table<detail::FieldsOf<Do>, unsigned, unsigned, unsigned, std::string>);
  static_assert(!detail::fits_string_table<detail::FieldsOf<Do>, unsigned, unsigned, unsigned, const char*>);
  MessageBuilder builder(max_bytes);
  for (std::string text(20, 'x');; text.pop_back()) {
    const Payload expected(builder.encode<Do>(1U, 2U, 3U, text.c_str()));
    CHECK(std::ranges::equal(builder.encode<Do>(1U, 2U, 3U, text), expected.span()));
    if (text.empty()) break;
  }
}

TEST_CASE("fixed-size and variable-size messages can alternate, even after a failed encode") {
  MessageBuilder builder(1024);
  const auto text = [&] { return Payload(builder.encode<Do>(1u, 2u, 3u, "text")); };
  const Payload first = text();
  check_same_bytes<Leg>(builder, std::uint64_t{1}, std::int64_t{2});
  CHECK_THROWS_AS(static_cast<void>(builder.encode<Do>(1u, 2u, 3u, std::string(100'000, 'x'))), TrapError);
  check_same_bytes<Alarm>(builder, std::uint64_t{7});  // A message type that has not been encoded before.
  const Payload again = text();
  REQUIRE(again.size == first.size);
  CHECK(std::memcmp(again.bytes, first.bytes, first.size) == 0);
}

TEST_CASE("encoding a scalar-only table throws if it exceeds the message size limit") {
  MessageBuilder builder(16);
  CHECK_THROWS_AS(static_cast<void>(builder.encode<Leg>(1u, 1)), TrapError);
}

TEST_CASE("absent fields are omitted") {
  MessageBuilder builder(max_bytes);
  const Level* const no_level = nullptr;
  const Payload payload(builder.encode<Order>(1u, 1, absent, absent, absent, absent, Side::Buy, no_level, absent,
                                              absent, false, 0.0, std::uint8_t{0}));
  REQUIRE(verify<Order>(payload.span()));
  CHECK(decode<Order>(payload.bytes).memo() == nullptr);
  CHECK(decode<Order>(payload.bytes).best() == nullptr);
}

TEST_CASE("a struct is encoded as its raw bytes") {
  MessageBuilder builder(max_bytes);
  const Payload payload(builder.encode<Level>(-3, 8u));
  REQUIRE(verify<Level>(payload.span()));
  CHECK(payload.size == sizeof(Level));
  CHECK(decode<Level>(payload.bytes).price() == -3);
  CHECK_FALSE(verify<Level>(payload.span().first(payload.size - 1)));
}

TEST_CASE("the builder remains usable after rejecting an oversized message") {
  MessageBuilder builder(1024);
  const std::size_t bytes = builder.encode<Do>(1u, 2u, 3u, "text").size();
  for (const std::size_t length : {std::size_t{1024}, std::size_t{100'000}, std::size_t{10'000'000}}) {
    const std::string text(length, 'x');
    CHECK_THROWS_AS(static_cast<void>(builder.encode<Do>(1u, 2u, 3u, text)), TrapError);
    CHECK(builder.encode<Do>(1u, 2u, 3u, "text").size() == bytes);
  }
}

TEST_CASE("narrowing or mismatched argument types are rejected") {
  CHECK(encodable<Leg, std::uint64_t, std::int64_t>);
  CHECK(encodable<Leg, unsigned, int>);
  CHECK_FALSE(encodable<Leg, std::uint64_t>);
  CHECK_FALSE(encodable<Leg, std::uint64_t, double>);
  CHECK_FALSE(encodable<Leg, std::uint64_t, bool>);
  CHECK_FALSE(encodable<Accrue, std::uint64_t>);
  CHECK_FALSE(encodable<Leg, std::uint64_t, Side>);
}

TEST_CASE("verify rejects a message whose shared subtables would take exponential time to traverse") {
  flatbuffers::FlatBufferBuilder fbb;
  auto node = CreateNode(fbb);
  for (int depth = 0; depth < 15; ++depth) node = CreateNode(fbb, node, node);
  fbb.Finish(node);
  const Payload bomb(std::as_bytes(std::span(fbb.GetBufferPointer(), fbb.GetSize())));
  CHECK_FALSE(verify<Node>(bomb.span()));
}

TEST_CASE("verify rejects tables nested deeper than max_message_depth") {
  const auto nested = [](unsigned depth) {
    flatbuffers::FlatBufferBuilder fbb;
    auto node = CreateNode(fbb);
    for (unsigned i = 1; i < depth; ++i) node = CreateNode(fbb, node);
    fbb.Finish(node);
    return Payload(std::as_bytes(std::span(fbb.GetBufferPointer(), fbb.GetSize())));
  };
  CHECK(verify<Node>(nested(max_message_depth).span()));
  CHECK_FALSE(verify<Node>(nested(max_message_depth + 1).span()));
}

TEST_CASE("a truncated message is either rejected or safe to read") {
  MessageBuilder builder(max_bytes);
  const Payload payload = full_order(builder);
  for (std::size_t size = 0; size < payload.size; ++size) {
    // Use an exact-size copy so that a sanitizer detects any overread.
    const std::vector<std::byte> cut(payload.bytes, payload.bytes + size);
    if (!verify<Order>(cut)) continue;
    CHECK(size > payload.size - 8);  // A truncated message is valid only if it lost nothing but padding.
    CHECK(decode<Order>(cut.data()).memo()->string_view() == "memo");
  }
}

}  // namespace lockstep::encode_test
