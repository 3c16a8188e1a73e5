// SPDX-License-Identifier: Apache-2.0
#include <doctest/doctest.h>

#include <random>
#include <utility>

#include "lockstep/time.hpp"

namespace lockstep::time_text_test {

using namespace std::chrono_literals;

TEST_CASE("a time is printed in UTC, and parsed in any zone") {
  CHECK(format_time(Time::min()) == "1677-09-21T00:12:43.145224192Z");
  CHECK(format_time(Time(-1ns)) == "1969-12-31T23:59:59.999999999Z");
  CHECK(format_time(Time::max()) == "2262-04-11T23:47:16.854775807Z");

  for (const char* text : {"2024-02-29T12:00:00.25Z", "2024-02-29t12:00:00.250000000000z",
                           "2024-02-29 13:30:00.25+01:30", "2024-02-28T23:00:00.25-13:00"})
    CHECK(parse_time(text) == Time(1'709'208'000'250ms));
}

TEST_CASE("an invalid, inexact or distant time is rejected") {
  for (const char* text :
       {"", "17", "2024-02-29", "2024-02-29T12:00Z", "2024-02-29T12:00:00", "2023-02-29T12:00:00Z",
        "2024-00-10T12:00:00Z", "2024-2-29T12:00:00Z", "2024-02-29T24:00:00Z", "2016-12-31T23:59:60Z",
        "2024-02-29T12:00:00.Z", "2024-02-29T12:00:00.0000000001Z", "2024-02-29T12:00:00+0100", "2024-02-29T12:00:00Z ",
        "1677-09-21T00:12:43.145224191Z", "2262-04-11T23:47:16.854775808Z", "2262-04-11T23:47:00-00:01",
        "9999-12-31T23:59:59Z", "0001-01-01T00:00:00Z"}) {
    CAPTURE(text);
    CHECK_FALSE(parse_time(text));
  }
}

TEST_CASE("a duration is printed in hours, minutes and seconds") {
  const std::pair<Duration, const char*> cases[] = {
      {0s, "PT0S"},       {10s, "PT10S"},      {-250ms, "-PT0.25S"}, {1ns, "PT0.000000001S"},
      {90min, "PT1H30M"}, {3605s, "PT1H0M5S"}, {48h, "PT48H"},       {Duration::min(), "-PT2562047H47M16.854775808S"}};
  for (const auto& [duration, text] : cases) {
    CHECK(format_duration(duration) == text);
    CHECK(parse_duration(text) == duration);
  }
  CHECK(parse_duration("P1W2DT3H90S") == 9 * 24h + 3h + 90s);
}

TEST_CASE("an invalid, inexact or long duration is rejected") {
  for (const char* text : {"",
                           "5",
                           "5s",
                           "P",
                           "PT",
                           "P1DT",
                           "PT5",
                           "PTS",
                           "P1M",
                           "P1Y",
                           "P5S",
                           "PT1S1M",
                           "PT1.5H",
                           "PT.5S",
                           "PT1.S",
                           "PT-5S",
                           "PT0.0000000001S",
                           "PT2562047H47M16.854775808S",
                           "P99999999999999999999W",
                           "PT340282366920938463463374607431768211456S"}) {
    CAPTURE(text);
    CHECK_FALSE(parse_duration(text));
  }
}

TEST_CASE("every time and duration is parsed as it was printed") {
  std::mt19937_64 random(3);
  for (unsigned i = 0; i != 10'000; ++i) {
    const Duration duration(static_cast<std::int64_t>(random()) >> (i % 64));
    REQUIRE(parse_duration(format_duration(duration)) == duration);
    REQUIRE(parse_time(format_time(Time(duration))) == Time(duration));
  }
}

}  // namespace lockstep::time_text_test
