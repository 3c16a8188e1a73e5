// SPDX-License-Identifier: Apache-2.0
#include "lockstep/fixed.hpp"

#include <doctest/doctest.h>

#include <array>
#include <functional>
#include <numeric>
#include <random>
#include <set>
#include <vector>

namespace lockstep::fixed_test {

using Money = Fixed<2>;

TEST_SUITE("fixed") {
  TEST_CASE("parsing and formatting are exact and invalid text is rejected") {
    CHECK(Money::parse("12.5")->units() == 1250);
    CHECK(Money::parse("-0.01")->units() == -1);
    CHECK(Money::parse("+7")->units() == 700);
    CHECK(Money::parse("-92233720368547758.08")->units() == INT64_MIN);
    CHECK(Fixed<0>::parse("12")->units() == 12);
    for (const char* bad : {"", "-", "+", ".", "1.", ".5", "1.234", "1.2.3", "1e3", " 1", "1 ", "--1", "0x1", "1,5",
                            "92233720368547758.08", "-92233720368547758.09", "99999999999999999999"}) {
      CAPTURE(bad);
      CHECK(!Money::parse(bad));
    }
    CHECK(!Fixed<0>::parse("1.0"));
    CHECK(Money::of_units(-5).to_string() == "-0.05");
    CHECK(Money::of_units(INT64_MIN).to_string() == "-92233720368547758.08");
    CHECK(Fixed<18>::of_units(INT64_MIN).to_string() == "-9.223372036854775808");
    CHECK(Fixed<0>::of_units(42).to_string() == "42");
  }

  TEST_CASE("to_string and parse round-trip") {
    std::mt19937_64 random(12);
    for (int i = 0; i < 10'000; ++i) {
      const auto units = static_cast<std::int64_t>(random() >> (random() % 64)) * (random() % 2 == 0 ? 1 : -1);
      REQUIRE(Fixed<6>::parse(Fixed<6>::of_units(units).to_string())->units() == units);
      REQUIRE(Fixed<18>::parse(Fixed<18>::of_units(units).to_string())->units() == units);
    }
  }

  TEST_CASE("a ratio is rounded once, and its product need not fit") {
    using Amount = Fixed<8>;
    constexpr const char* cases[][4] = {{"0.00000747", "0.004", "0.004", "0.00000747"},
                                        {"1000000", "100000", "400000", "250000"},
                                        {"0.00000003", "5", "6", "0.00000002"},
                                        {"0.00000009", "-1", "6", "-0.00000002"},
                                        {"2.5", "17623.56", "1.0835", "40663.49792340"}};
    for (const auto& [whole, above, below, result] : cases) {
      const auto share = [&]<unsigned Above, unsigned Below>(Fixed<Above>, Fixed<Below>) {
        const Fixed<Above> numerator = *Fixed<Above>::parse(above);
        return Amount::parse(whole)->times_ratio(numerator, *Fixed<Below>::parse(below), Rounding::half_even);
      };
      CHECK(share(Fixed<8>(), Fixed<8>()) == *Amount::parse(result));
      CHECK(share(Fixed<3>(), Fixed<12>()) == *Amount::parse(result));
      CHECK(share(Fixed<12>(), Fixed<4>()) == *Amount::parse(result));
    }

    const Money most = Money::of_units(INT64_MAX);
    CHECK(most.times_ratio(INT64_MIN, INT64_MIN, Rounding::floor) == most);
    CHECK(Money::of(1).times_ratio(1, 3, Rounding::ceiling).units() == 34);
    CHECK_THROWS_AS((void)most.times_ratio(3, 2, Rounding::floor), std::overflow_error);
    CHECK_THROWS_AS((void)most.times_ratio(most, Fixed<18>::of(9), Rounding::floor), std::overflow_error);
    CHECK_THROWS_AS((void)most.times_ratio(1, 0, Rounding::floor), std::domain_error);
  }

  TEST_CASE("an integer operand of any type keeps its value, or is an overflow") {
    const auto results_for = [](auto number) {
      const Money cent = Money::of_units(1);
      const std::function<Money()> operations[] = {
          [&] { return Money::of_units(number); },
          [&] { return cent * number; },
          [&] { return number * cent; },
          [&] { return Money(cent) *= number; },
          [&] { return cent.times_ratio(number, 1, Rounding::floor); },
          [&] { return cent.times_ratio(49, number, Rounding::floor); },
          [&] { return Money::of_units(49).divided_by(number, Rounding::floor); },
          [&] { return Money::of(number).divided_by(100, Rounding::floor); }};

      std::set<std::string> results;
      for (const auto& operation : operations) {
        try {
          results.insert(operation().to_string());
        } catch (const std::overflow_error&) {
          results.insert("overflow");
        }
      }
      return results;
    };
    using Results = std::set<std::string>;

    CHECK(results_for(std::uint8_t{7}) == Results{"0.07"});
    CHECK(results_for(std::uint64_t{7}) == Results{"0.07"});
    CHECK(results_for(Int128{-7}) == Results{"-0.07"});
    CHECK(results_for(UINT64_MAX) == Results{"overflow"});
    CHECK(results_for(Int128{UINT64_MAX} + 8) == Results{"overflow"});
    CHECK(results_for(~UInt128{0}) == Results{"overflow"});
  }

  TEST_CASE("the spare units of a split go to the largest remainders") {
    const auto units_of = [](const std::vector<Money>& parts) {
      return parts | std::views::transform(&Money::units) | std::ranges::to<std::vector>();
    };
    using Units = std::vector<std::int64_t>;
    CHECK(units_of(Money::of(1).split(std::array{1, 1, 1})) == Units{34, 33, 33});
    CHECK(units_of(Money::of_units(-5).split(std::array{0, 3, 4, 2})) == Units{0, -2, -2, -1});
    CHECK(units_of(Money::of(1).split(std::array{Fixed<4>::of_units(1), Fixed<4>::of_units(2)})) == Units{33, 67});
    CHECK(units_of(Money::of_units(INT64_MIN).split(std::array{UINT64_MAX})) == Units{INT64_MIN});

    for (const Units& weights : {Units{}, Units{0, 0}, Units{2, -1}})
      CHECK_THROWS_AS((void)Money::of(1).split(weights), std::domain_error);
  }

  TEST_CASE("the parts of a split add up to the whole, and each is next to its exact share") {
    std::mt19937_64 random(5);
    for (unsigned i = 0; i != 2000; ++i) {
      const Money whole = Money::of_units(static_cast<std::int64_t>(random()) >> (i % 64));
      std::vector<std::int64_t> weights(1 + i % 7);
      for (std::int64_t& weight : weights) weight = 1 + static_cast<std::int64_t>(random() >> (4 + i % 60));
      const std::int64_t total = std::accumulate(weights.begin(), weights.end(), std::int64_t{0});

      const std::vector<Money> parts = whole.split(weights);
      REQUIRE(std::accumulate(parts.begin(), parts.end(), Money()) == whole);
      for (std::size_t k = 0; k != weights.size(); ++k) {
        REQUIRE(parts[k] >= whole.times_ratio(weights[k], total, Rounding::floor));
        REQUIRE(parts[k] <= whole.times_ratio(weights[k], total, Rounding::ceiling));
      }
    }
  }

  TEST_CASE("sums and multiples are exact, and overflow throws") {
    Money total = *Money::parse("19.99") * 3;
    total += Money::of(1);
    CHECK(total.to_string() == "60.97");
    CHECK((-total).to_string() == "-60.97");
    const Money largest = Money::of_units(INT64_MAX), smallest = Money::of_units(INT64_MIN);
    CHECK_THROWS_AS(largest + Money::of_units(1), std::overflow_error);
    CHECK_THROWS_AS(smallest - Money::of_units(1), std::overflow_error);
    CHECK_THROWS_AS(largest * 2, std::overflow_error);
    CHECK_THROWS_AS(-smallest, std::overflow_error);
    CHECK_THROWS_AS(static_cast<void>(Money::of(INT64_MAX)), std::overflow_error);
    CHECK_THROWS_AS(static_cast<void>(largest.times(Fixed<4>::of(2), Rounding::floor)), std::overflow_error);
    CHECK_THROWS_AS(static_cast<void>(largest.divided_by(0, Rounding::floor)), std::domain_error);
    CHECK_THROWS_AS(static_cast<void>(smallest.divided_by(-1, Rounding::floor)), std::overflow_error);
  }

  TEST_CASE("each rounding mode handles ties and near ties of both signs") {
    struct Row {
      std::int64_t numerator;  // In tenths.
      std::int64_t half_even, half_away, toward_zero, floor, ceiling;
    };
    for (const Row& row :
         {Row{25, 2, 3, 2, 2, 3}, Row{35, 4, 4, 3, 3, 4}, Row{-25, -2, -3, -2, -3, -2}, Row{-35, -4, -4, -3, -4, -3},
          Row{24, 2, 2, 2, 2, 3}, Row{26, 3, 3, 2, 2, 3}, Row{-24, -2, -2, -2, -3, -2}, Row{-26, -3, -3, -2, -3, -2},
          Row{30, 3, 3, 3, 3, 3}, Row{5, 0, 1, 0, 0, 1}, Row{-5, 0, -1, 0, -1, 0}}) {
      CAPTURE(row.numerator);
      const auto tenths = Fixed<1>::of_units(row.numerator);
      CHECK(tenths.whole(Rounding::half_even) == row.half_even);
      CHECK(tenths.whole(Rounding::half_away) == row.half_away);
      CHECK(tenths.whole(Rounding::toward_zero) == row.toward_zero);
      CHECK(tenths.whole(Rounding::floor) == row.floor);
      CHECK(tenths.whole(Rounding::ceiling) == row.ceiling);
      const auto inverse = Fixed<0>::of_units(-row.numerator).divided_by(-10, Rounding::half_even);
      CHECK(inverse.units() == row.half_even);
    }
  }

  TEST_CASE("products and quotients round once, from the exact result") {
    const auto rate = *Fixed<4>::parse("0.0725");
    CHECK(Money::parse("19.99")->times(rate, Rounding::half_even).to_string() == "1.45");  // 1.449275
    CHECK(Money::of(100).divided_by(3, Rounding::half_even).to_string() == "33.33");
    CHECK(Money::of(100).divided_by(rate, Rounding::ceiling).to_string() == "1379.32");
    CHECK(Fixed<8>::of(*Money::parse("1.25"), Rounding::floor).to_string() == "1.25000000");
    CHECK(Money::of(*Fixed<8>::parse("1.25500000"), Rounding::half_even).to_string() == "1.26");
    CHECK(Money::of(*Fixed<8>::parse("1.24500000"), Rounding::half_even).to_string() == "1.24");
    static_assert(Money::of(2).times(Fixed<1>::of_units(15), Rounding::floor) == Money::of(3));
  }
}

}  // namespace lockstep::fixed_test
