// SPDX-License-Identifier: Apache-2.0
#include "runtime/perimeter/keyed_requests.hpp"

#include <doctest/doctest.h>

#include <map>
#include <random>

namespace lockstep::keyed_requests_test {

TEST_CASE("a reply in any order finds the oldest request with its key, and answered requests take no memory") {
  for (std::size_t window = 1; window != 20; ++window) {
    CAPTURE(window);
    std::mt19937_64 random(window);
    KeyedRequests requests;
    std::multimap<std::uint64_t, std::uint64_t> numbers;
    for (std::uint64_t number = 1; number != 1000; ++number) {
      const std::uint64_t key = random() % 8;
      REQUIRE(requests.can_add({.key_hash = key, .message_hash = 1}) != numbers.contains(key));
      if (numbers.size() < window && random() % 2 == 0) {
        requests.add({.number = number, .key_hash = key});
        numbers.emplace(key, number);
      } else if (numbers.contains(key)) {
        REQUIRE(requests.take(key).value().number == numbers.lower_bound(key)->second);
        numbers.erase(numbers.lower_bound(key));
      } else {
        REQUIRE_FALSE(requests.take(key).has_value());
      }
      REQUIRE(requests.empty() == numbers.empty());
    }
    CHECK(requests.memory_bytes() <= 4 * window * sizeof(KeyedRequests::Request));
  }
}

}  // namespace lockstep::keyed_requests_test
