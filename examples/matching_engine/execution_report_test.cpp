// SPDX-License-Identifier: Apache-2.0
#include "execution_report.hpp"

#include <doctest/doctest.h>

#include <fmt/format.h>

#include <cstring>
#include <string>

#include "flow_run.hpp"

namespace matching::execution_report_test {

std::string hex(const ExecutionReport& report) {
  std::string text;
  for (const std::byte byte : std::as_bytes(std::span(&report, 1)))
    text += fmt::format("{:02x}", std::to_integer<unsigned>(byte));
  return text;
}

TEST_CASE("a report has the documented byte layout") {
  constexpr auto price = Price::of_units;
  const ExecutionReport report(0x01, 0x02, 0x03, 0x04, 0x05, price(0x06), price(0x07), 0x08, 0x09, 0x0a, 0x0b, 0x0c,
                               0x0d, price(0x0e), price(0x0f), Event::Traded, Side::Sell, OrderKind::Market,
                               Reason::TooManyTrades);
  std::string golden;
  for (unsigned field = 1; field <= 15; ++field) golden += fmt::format("{:02x}00000000000000", field);
  golden += "0101030b00000000";
  CHECK(hex(report) == golden);
}

TEST_CASE("generated reports depend only on the seed") {
  const auto reports = execution_reports(42, 2'000);
  REQUIRE(reports.size() == 2'000);
  for (std::size_t i = 0; i < reports.size(); ++i) REQUIRE(reports[i].number() == i + 1);
  const auto more = execution_reports(42, 2'001);
  CHECK(std::memcmp(reports.data(), more.data(), reports.size() * sizeof reports[0]) == 0);
  const auto other = execution_reports(43, 2'000);
  CHECK(std::memcmp(reports.data(), other.data(), reports.size() * sizeof reports[0]) != 0);
  CHECK(lockstep::xxh3_64(std::as_bytes(std::span(reports))) == 10515418296978557090U);
}

}  // namespace matching::execution_report_test
