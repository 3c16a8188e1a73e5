// SPDX-License-Identifier: Apache-2.0
// libFuzzer target for reading corrupt actor state and corrupt descriptions of its layout.
#include "actors/testing/sample_state.hpp"
#include "tests/fuzz/fuzzer.hpp"

void fuzz(const std::uint8_t* bytes, std::size_t size) {
  lockstep::testing::read_corrupt_sample({bytes, size});
}
