// SPDX-License-Identifier: Apache-2.0
// libFuzzer target for the peer protocol.
#include "tests/fuzz/fuzzer.hpp"
#include "tests/fuzz/hostile_peer.hpp"

void fuzz(const std::uint8_t* bytes, std::size_t size) {
  lockstep::testing::drive_peer({bytes, size});
}
