// SPDX-License-Identifier: Apache-2.0
#include "replay/core/journal_range.hpp"

#include <doctest/doctest.h>

namespace lockstep::journal_range_test {

TEST_CASE("half-open, end-relative and single-number ranges are parsed") {
  const auto range = [](std::string_view text) { return parse_seq_range(text, 100).value(); };
  CHECK((range("5..8").first == 5 && range("5..8").last == 7));
  CHECK((range("5").first == 5 && range("5").last == 5));
  CHECK((range("-10..end").first == 91 && range("-10..end").last == 100));
  CHECK((range("-1000..end").first == 1));
  CHECK((range("start..8").first == 1 && range("start..8").last == 7));
  CHECK((range("7..end").last == 100));
  CHECK((range("4,096..1,000,000").first == 4096 && range("4,096..1,000,000").last == 999'999));
  CHECK((range("").contains(1) && range("").contains(UINT64_MAX)));
}

TEST_CASE("malformed and empty ranges are rejected") {
  for (const char* bad : {"x", "1..", "..5", "5..5", "8..5", "1...3", "--3..end", "1..2..3", "99999999999999999999",
                          " 1", "010", "010..12", "1,0", "10,00..end", ",1", "1..012", "-03..end"}) {
    const auto rejected = parse_seq_range(bad, 100);
    REQUIRE_MESSAGE(!rejected.has_value(), bad);
    CHECK(rejected.error().code == ErrorCode::usage);
  }
}

}  // namespace lockstep::journal_range_test
