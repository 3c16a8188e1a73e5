// SPDX-License-Identifier: Apache-2.0
#include "tools/console/jobs.hpp"

#include <doctest/doctest.h>

#include <algorithm>

namespace lockstep::jobs_test {

constexpr std::uint64_t poll_ms = 10;

std::uint64_t wait_ms(std::uint64_t headroom_mib) {
  return std::max(poll_ms, static_cast<std::uint64_t>(console::memory_check_interval(headroom_mib << 20U).count()));
}

TEST_CASE("the console notices within one poll that a growing command has passed its memory limit") {
  for (const std::uint64_t limit_mib : {0U, 50U, 200U, 3000U, 100'000U}) {
    for (const std::uint64_t mib_per_ms : {1U, 3U, 8U}) {
      std::uint64_t used_mib = 0;
      while (used_mib <= limit_mib) used_mib += mib_per_ms * wait_ms(limit_mib - used_mib);
      CHECK(used_mib <= limit_mib + mib_per_ms * poll_ms);
    }
  }
}

TEST_CASE("the console checks a command that is far from its memory limit a few times per second") {
  for (const std::uint64_t headroom_mib : {1000U, 1'000'000U}) {
    CHECK(wait_ms(headroom_mib) >= 100);
    CHECK(wait_ms(headroom_mib) <= 500);
  }
}

}  // namespace lockstep::jobs_test
