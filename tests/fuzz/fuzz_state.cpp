// SPDX-License-Identifier: Apache-2.0
// libFuzzer target for reading corrupt actor state and corrupt descriptions of its layout.
#include "actors/testing/sample_state.hpp"

extern "C" int LLVMFuzzerTestOneInput(const std::uint8_t* bytes, std::size_t size) {
  lockstep::testing::read_corrupt_sample({bytes, size});
  return 0;
}

/// Disables leak detection while fuzzing. The regular test suite checks for leaks.
extern "C" const char* __asan_default_options() {
  return "detect_leaks=0";
}
