// SPDX-License-Identifier: Apache-2.0
#include "base/json_writer.hpp"

#include <doctest/doctest.h>

#include <cstdint>

#include "base/json_text.hpp"

namespace lockstep::json_writer_test {

TEST_CASE("the JSON writer separates values at every depth") {
  const auto document = [](JsonSeparators separators) {
    std::string text;
    JsonWriter json(text, separators);
    json.begin_object();
    json.key("list").begin_array();
    json.integer(UINT64_MAX);
    json.begin_object();
    json.end_object();
    json.verbatim("1.10");
    json.end_array();
    json.key("name").string("a");
    json.end_object();
    return text;
  };
  CHECK(document({}) == R"({"list":[18446744073709551615,{},1.10],"name":"a"})");
  CHECK(document(spaced_json) == R"({"list": [18446744073709551615, {}, 1.10], "name": "a"})");
}

TEST_CASE("the JSON writer makes a valid key and a valid string of any two bytes") {
  int invalid = 0;
  for (int bits = 0; bits < 65536; ++bits) {
    const std::string bytes{static_cast<char>(bits >> 8), static_cast<char>(bits)};
    std::string text;
    JsonWriter json(text);
    json.begin_object();
    json.key(bytes).string(bytes);
    json.end_object();
    if (parse_json(text).is_discarded()) ++invalid;
  }
  CHECK(invalid == 0);
}

TEST_CASE("a string that the JSON writer rejects leaves no trace") {
  std::string text;
  JsonWriter json(text);
  json.begin_array();
  CHECK_FALSE(json.try_string("a\xff"));
  CHECK(json.try_string("b"));
  CHECK_FALSE(json.try_string("\xff"));
  json.integer(-1);
  json.end_array();
  CHECK(text == R"(["b",-1])");
}

TEST_CASE("the JSON writer can add members to an object that it has ended") {
  std::string text;
  JsonWriter json(text);
  json.begin_object();
  json.end_object();
  for (const char* const name : {"a", "b"}) {
    json.reopen_object();
    json.key(name).integer(1);
    json.end_object();
  }
  CHECK(text == R"({"a":1,"b":1})");
}

}  // namespace lockstep::json_writer_test
