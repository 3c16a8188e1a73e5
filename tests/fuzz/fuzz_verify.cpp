// SPDX-License-Identifier: Apache-2.0
// libFuzzer target for message verification.
#include "tests/fuzz/hostile.hpp"

extern "C" int LLVMFuzzerTestOneInput(const std::uint8_t* bytes, std::size_t size) {
  lockstep::testing::drive_verify({bytes, size});
  return 0;
}

/// Disables leak detection, which the test suite covers.
extern "C" const char* __asan_default_options() {
  return "detect_leaks=0";
}
