// SPDX-License-Identifier: Apache-2.0
// libFuzzer target for the validation of FlatBuffers message payloads.
#include "tests/fuzz/fuzzer.hpp"
#include "tests/fuzz/hostile.hpp"

void fuzz(const std::uint8_t* bytes, std::size_t size) {
  lockstep::testing::drive_verify({bytes, size});
}
