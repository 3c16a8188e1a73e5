// SPDX-License-Identifier: Apache-2.0
#include "replay/core/message_decoder.hpp"

#include <doctest/doctest.h>
#include <lockstep/actor.hpp>

#include <cstring>
#include <string_view>
#include <vector>

#include "base/testing/results.hpp"
#include "lockstep/detail/actor_type.hpp"
#include "lockstep/manifest.hpp"
#include "lockstep/test_kit.hpp"
#include "protocols/json/testing/json_round_trip.hpp"
#include "test_messages_bfbs_generated.h"
#include "test_messages_generated.h"

namespace lockstep::message_decoder_test {

std::vector<std::byte> schema_block(std::span<const std::byte> bfbs) {
  return Manifest({}, {&bfbs, 1}).encode();
}

std::span<const std::byte> test_schema() {
  return std::as_bytes(std::span(testing::OrderBinarySchema::data(), testing::OrderBinarySchema::size()));
}

TEST_CASE("tables and structs are printed using the stored schema") {
  const auto decoder = must(MessageDecoder::from_schema(schema_block(test_schema())));
  CHECK(decoder.name(message_id<testing::Deposit>) == "lockstep.testing.Deposit");
  CHECK(decoder.name(12345).empty());

  MessageBuilder builder(4096);
  const auto deposit = must(decoder.json(message_id<testing::Deposit>, builder.encode<testing::Deposit>(7U, -3)));
  CHECK(deposit == R"({"account": 7,"amount": -3})");
  const auto level = must(decoder.json(message_id<testing::Level>, builder.encode<testing::Level>(101, 5U)));
  CHECK(level == R"({"price": 101,"size": 5})");
}

TEST_CASE("invalid UTF-8 is printed as base64") {
  const auto decoder = must(MessageDecoder::from_schema(schema_block(test_schema())));
  MessageBuilder builder(4096);
  const auto printed = [&](std::string_view text) {
    const auto json = must(decoder.json(message_id<testing::Do>, builder.encode<testing::Do>(1U, 2U, 3U, text)));
    return json.substr(json.find("\"text\": ") + 8);
  };
  CHECK(printed("plain") == R"("plain"})");
  CHECK(printed("\\x41 \"\\") == R"("\\x41 \"\\"})");
  CHECK(printed("\xc3\xbc") == R"("ü"})");
  CHECK(printed("\xff") == R"({"base64": "/w=="}})");
  CHECK(printed("\n\"\\\xff\x01") == R"({"base64": "CiJc/wE="}})");                    // Mixed escapes.
  CHECK(printed("\xc3\xbc\xf0\x9f\x99\x82\x80") == R"({"base64": "w7zwn5mCgA=="}})");  // Valid UTF-8, then 0x80.
}

TEST_CASE("a payload that does not match its type is rejected") {
  const auto decoder = must(MessageDecoder::from_schema(schema_block(test_schema())));
  alignas(16) const std::byte garbage[32] = {std::byte{0xff}, std::byte{0xff}, std::byte{0xff}, std::byte{0x7f}};
  CHECK_FALSE(decoder.json(message_id<testing::Deposit>, garbage).has_value());
  CHECK_FALSE(decoder.json(message_id<testing::Deposit>, {}).has_value());
  CHECK_FALSE(decoder.json(message_id<testing::Level>, std::span(garbage).first(3)).has_value());
  CHECK_FALSE(decoder.json(99, garbage).has_value());
}

TEST_CASE("tables and structs round-trip through JSON") {
  const auto decoder = must(MessageDecoder::from_schema(schema_block(test_schema())));
  const auto round_trip = [&](std::uint32_t type, const std::string& text) {
    const auto payload = must(decoder.encode(type, text));
    return must(decoder.json(type, payload));
  };
  for (int twice = 0; twice < 2; ++twice) {
    CHECK(round_trip(message_id<testing::Deposit>, R"({"amount": -3, "account": 18446744073709551615})") ==
          R"({"account": 18446744073709551615,"amount": -3})");
    CHECK(round_trip(message_id<testing::Deposit>, "{}") == "{}");
    CHECK(round_trip(message_id<testing::Level>, R"({"price": 101,"size": 5})") == R"({"price": 101,"size": 5})");
  }
  for (const char* wrong : {"", "17", "{", R"({"acount": 1})", R"({"account": 1} {})"}) {
    CAPTURE(wrong);
    check_error(decoder.encode(message_id<testing::Deposit>, wrong), ErrorCode::usage,
                "expected fields: account, amount");
  }
  CHECK_FALSE(decoder.encode(message_id<testing::Level>, R"({"price": 101})").has_value());
  CHECK_FALSE(decoder.encode(99, "{}").has_value());
}

struct Easel {
  static constexpr auto name = "easel";
  using Accepts = lockstep::Accepts<drawing::Envelope, shapes::Circle>;

  Map<std::int32_t, String> labels;

  void on(const drawing::Envelope& m, Context& cx) { cx.reply<drawing::Drawing>(*m.inner_nested_root()); }
  void on(const shapes::Circle& m, Context& cx) {
    labels[m.radius()].assign("circle");
    const auto entry = [](const auto& label) { return table<drawing::Entry>(label.second); };
    cx.reply<drawing::Index>(labels | std::views::transform(entry), absent);
  }
};

TEST_CASE("every kind of field passes through an actor and the stored schema") {
  using namespace drawing;
  const auto decoder = must(MessageDecoder::from_schema(application<Easel>().schema()));
  MessageBuilder builder(4096);
  TestKit<Easel> kit;
  const auto easel = ref<Easel>(1);
  kit.send<drawing::Envelope>(easel, must(decoder.encode(message_id<Drawing>, full_drawing)), absent);
  kit.expect<Drawing>([&](const Drawing& m) {
    CHECK(must(decoder.json(message_id<Drawing>, builder.encode<Drawing>(m))) == full_drawing);
  });
  kit.send<shapes::Circle>(easel, 1);
  kit.expect<drawing::Index>([](const auto& m) { CHECK(m.entries()->LookupByKey("circle") != nullptr); });
  CHECK_THROWS_AS(kit.send<drawing::Envelope>(easel, "hello", absent), TestFailure);
}

TEST_CASE("a corrupt schema is rejected") {
  auto block = schema_block(test_schema());
  CHECK_FALSE(MessageDecoder::from_schema(std::span(block).first(40)).has_value());
  CHECK_FALSE(MessageDecoder::from_schema(std::span(block).first(8)).has_value());
  std::memset(block.data() + 16, 0xee, 64);
  CHECK_FALSE(MessageDecoder::from_schema(block).has_value());
}

}  // namespace lockstep::message_decoder_test
