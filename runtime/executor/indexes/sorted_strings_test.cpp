// SPDX-License-Identifier: Apache-2.0
#include "runtime/executor/indexes/sorted_strings.hpp"

#include <doctest/doctest.h>

#include <random>
#include <set>
#include <string>

#include "runtime/executor/indexes/string_sorter.hpp"

namespace lockstep::sorted_strings_test {

/// The texts share prefixes, and a few exceed a page or the range of its offsets.
std::string random_text(std::mt19937_64& random) {
  std::string text(random() % 3 * 7, 'p');
  for (std::uint64_t length = 1 + random() % 6; length != 0; --length) text += "\0a\x80\xff"[random() % 4];
  if (random() % 50 == 0) text.append(random() % 20 == 0 ? 70'000 : random() % 3000, 'x');
  return text;
}

TEST_CASE("sorted strings match std::set while they grow and shrink") {
  std::mt19937_64 random(1);
  SortedStrings strings;
  std::set<std::string> model;
  const auto text_at = [&](auto at) { return at == model.end() ? std::string() : *at; };
  for (int step = 0; step < 30'000; ++step) {
    const std::string text = random_text(random);
    const std::string found = text_at(model.lower_bound(text));
    REQUIRE(strings.next(text, true) == found);
    if (random() % 10 < (step / 5000 % 2 == 0 ? 8U : 1U)) {
      REQUIRE(strings.insert(text) == model.insert(text).second);
    } else {
      const std::string& erased = random() % 8 == 0 ? text : found;
      REQUIRE(strings.erase(erased) == (model.erase(erased) == 1));
    }
    REQUIRE(strings.next(found, false) == text_at(model.upper_bound(found)));
    REQUIRE(strings.size() == model.size());
    if (step % 1000 != 0) continue;
    std::string_view at;
    for (const std::string& expected : model) {
      at = strings.next(at, false);
      REQUIRE(at == expected);
    }
  }
}

TEST_CASE("strings that are appended from a sorter match std::set") {
  std::mt19937_64 random(1);
  StringSorter sorter;
  for (const int count : {0, 1, 5000, 2}) {
    std::set<std::string> model;
    for (int i = 0; i < count; ++i) {
      std::string text = random_text(random);
      if (i % 3 == 0) text.insert(0, 60, 'q');
      if (model.insert(text).second) sorter.add(text);
    }
    SortedStrings strings;
    sorter.drain([&](std::string_view text) { strings.append(text); });
    CHECK(strings.size() == model.size());
    for (const std::string& expected : model) {
      REQUIRE(strings.next({}, true) == expected);
      REQUIRE(strings.erase(expected));
    }
  }
}

TEST_CASE("sorted strings fill their pages in any order of inserts, and free them after erases") {
  constexpr std::uint64_t count = 10'007;
  constexpr std::uint64_t full_pages = count * 16 / SortedStrings::max_page_bytes + 1;
  const auto text_of = [](std::uint64_t n) { return std::to_string(1'000'000'000'000'000 + n % count); };
  for (const std::uint64_t stride : {std::uint64_t{1}, count - 1, std::uint64_t{6181}}) {
    CAPTURE(stride);
    SortedStrings strings;
    strings.insert(std::string(5000, '0'));
    for (std::uint64_t i = 0; i < count; ++i) strings.insert(text_of(i * stride));
    CHECK(strings.page_count() <= 1 + (stride == 1 ? 1 : 2) * full_pages);
    for (std::uint64_t i = 0; i < count; ++i)
      if (i % 32 != 0) strings.erase(text_of(i * stride));
    CHECK(strings.page_count() <= full_pages / 4);
  }
}

}  // namespace lockstep::sorted_strings_test
