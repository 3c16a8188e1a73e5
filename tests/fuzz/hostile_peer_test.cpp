// SPDX-License-Identifier: Apache-2.0
#include "tests/fuzz/hostile_peer.hpp"

#include <doctest/doctest.h>

#include <random>
#include <vector>

namespace lockstep::hostile_peer_test {

using lockstep::testing::drive_peer;

TEST_CASE("random input on the peer port does not affect other peers") {
  std::mt19937_64 random(1);
  for (int i = 0; i != 4'000; ++i) {
    std::vector<std::uint8_t> input(1 + random() % 600);
    for (std::uint8_t& byte : input) byte = static_cast<std::uint8_t>(random());
    // Bias toward small values to produce valid frame kinds and short bodies.
    for (std::size_t at = 1; i % 2 == 0 && at < input.size(); ++at)
      if (random() % 3 == 0) input[at] = static_cast<std::uint8_t>(random() % 20);
    drive_peer(input);
  }
}

}  // namespace lockstep::hostile_peer_test
