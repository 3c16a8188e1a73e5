// SPDX-License-Identifier: Apache-2.0
#include "base/text.hpp"

#include <doctest/doctest.h>

#include <cstdint>

#include "base/json_writer.hpp"

namespace lockstep::text_test {

TEST_CASE("parse_decimal accepts valid integers") {
  CHECK(parse_decimal<std::uint64_t>("0") == 0);
  CHECK(parse_decimal<std::uint64_t>("10") == 10);
  CHECK(parse_decimal<std::uint64_t>("18446744073709551615") == UINT64_MAX);
  CHECK(parse_decimal<std::uint16_t>("65535") == 65535);
  CHECK(parse_decimal<std::int64_t>("-10") == -10);
}

TEST_CASE("parse_decimal rejects extra characters, overflow and leading zeros") {
  for (const char* text : {"", " 1", "1 ", "+1", "-1", "0x10", "1e3", "00", "010", "18446744073709551616"})
    CHECK_MESSAGE(!parse_decimal<std::uint64_t>(text).has_value(), text);
  for (const char* text : {"-", "-0", "-01", "--1", "00"})
    CHECK_MESSAGE(!parse_decimal<std::int64_t>(text).has_value(), text);
  CHECK_FALSE(parse_decimal<std::uint16_t>("65536").has_value());
}

TEST_CASE("no control character survives in JSON, in escaped text or in blanked text") {
  std::string text = "a\x1b[1m\x7f\xc2\x9b\xe2\x80\xa8\"\\\n\xc3\xa9";
  std::string json;
  REQUIRE(JsonWriter(json).try_string(text));
  CHECK(json == "\"a\\u001b[1m\\u007f\\u009b\\u2028\\\"\\\\\\n\xc3\xa9\"");
  text += "\x9b";
  CHECK_FALSE(JsonWriter(json).try_string(text));
  CHECK(escape_controls(text) == "a\\u001b[1m\\u007f\\u009b\\u2028\"\\\n\xc3\xa9\\ufffd");
  blank_controls(text);
  CHECK(text == "a [1m      \"\\ \xc3\xa9 ");
}

TEST_CASE("overlong, truncated and surrogate sequences are not UTF-8") {
  CHECK(is_utf8("\xf4\x8f\xbf\xbf"));
  for (const char* text : {"\xc0\x9b", "\xe0\x80\x9b", "\xe2\x80", "\xed\xa0\x80", "\xf4\x90\x80\x80", "\x80", "\xff"})
    CHECK_FALSE(is_utf8(text));
}

TEST_CASE("a long string is shortened around its first difference") {
  const std::string zeros = fmt::format(R"({{a: "\"", b: "\x00{:0999}"}})", 0);
  std::string changed = zeros;
  changed[changed.size() - 3] = '1';
  const std::string start = fmt::format(R"({{a: "\"", b: "\x00{:047}" (bytes 0 to 47 of 1000)}})", 0);
  const std::string end = R"({a: "\"", b: "00000000000000001" (bytes 983 to 999 of 1000)})";
  CHECK(excerpt_strings(zeros) == start);
  CHECK(excerpt_strings(changed, zeros) == end);
  CHECK(excerpt_strings(zeros.substr(0, 500)) == zeros.substr(0, 500));
}

}  // namespace lockstep::text_test
