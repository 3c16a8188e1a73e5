// SPDX-License-Identifier: Apache-2.0
#include "replay/message_decoder.hpp"

#include <doctest/doctest.h>
#include <lockstep/actor.hpp>

#include <cstring>
#include <string_view>
#include <vector>

#include "base/testing/results.hpp"
#include "lockstep/detail/actor_type.hpp"
#include "lockstep/manifest.hpp"
#include "replay/flatbuffers_json.hpp"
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
  CHECK(level == R"({"price": 101, "size": 5})");
}

TEST_CASE("invalid UTF-8 is printed as base64 and non-finite numbers as strings") {
  const auto decoder = must(MessageDecoder::from_schema(schema_block(test_schema())));
  MessageBuilder builder(4096);
  const auto printed = [&](std::string_view text) {
    const auto json = must(decoder.json(message_id<testing::Do>, builder.encode<testing::Do>(1U, 2U, 3U, text)));
    return json.substr(json.find("\"text\": ") + 8);
  };
  CHECK(printed("plain") == R"("plain"})");
  CHECK(printed("\\x41 \"\\") == R"("\\x41 \"\\"})");
  CHECK(printed("\xc3\xbc") == R"("\u00FC"})");
  CHECK(printed("\xff") == R"({"base64": "/w=="}})");
  CHECK(printed("\n\"\\\xff\x01") == R"({"base64": "CiJc/wE="}})");                    // Mixed escapes.
  CHECK(printed("\xc3\xbc\xf0\x9f\x99\x82\x80") == R"({"base64": "w7zwn5mCgA=="}})");  // Includes a surrogate pair.

  CHECK(valid_json(R"({"a": nan,"b": [-inf, inf, 1e-05, -2.0],"c": true,"d": null,"e": "nan\"inf"})") ==
        R"({"a": "nan","b": ["-inf", "inf", 1e-05, -2.0],"c": true,"d": null,"e": "nan\"inf"})");
  for (const char* cut :
       {"\"", "\"\\", "\"\\x", "\"\\x4", "\"\\xff\\u", "\"\\xff\\u00", "\"\\xff\\ud83d\\u", "\"\\xff\\ud83d"})
    CHECK_FALSE(valid_json(cut).empty());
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
    CHECK(round_trip(message_id<testing::Deposit>, "{}") == R"({"account": 0,"amount": 0})");
    CHECK(round_trip(message_id<testing::Level>, R"({"price": 101, "size": 5})") == R"({"price": 101, "size": 5})");
  }
  for (const char* wrong : {"", "17", "{", R"({"acount": 1})", R"({"account": -1})", R"({"account": 1} {})"}) {
    CAPTURE(wrong);
    check_error(decoder.encode(message_id<testing::Deposit>, wrong), ErrorCode::usage,
                "expected fields: account, amount");
  }
  CHECK_FALSE(decoder.encode(message_id<testing::Level>, R"({"price": 101})").has_value());
  CHECK_FALSE(decoder.encode(99, "{}").has_value());
}

TEST_CASE("a corrupt schema is rejected") {
  auto block = schema_block(test_schema());
  CHECK_FALSE(MessageDecoder::from_schema(std::span(block).first(40)).has_value());
  CHECK_FALSE(MessageDecoder::from_schema(std::span(block).first(8)).has_value());
  std::memset(block.data() + 16, 0xee, 64);
  CHECK_FALSE(MessageDecoder::from_schema(block).has_value());
}

}  // namespace lockstep::message_decoder_test
