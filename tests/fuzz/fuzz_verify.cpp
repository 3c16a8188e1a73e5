// SPDX-License-Identifier: Apache-2.0
// libFuzzer target for the validation of FlatBuffers message payloads.
#include "tests/fuzz/hostile.hpp"

extern "C" int LLVMFuzzerTestOneInput(const std::uint8_t* bytes, std::size_t size) {
  lockstep::testing::drive_verify({bytes, size});
  return 0;
}

/// Disables leak detection while fuzzing. The regular test suite checks for leaks.
extern "C" const char* __asan_default_options() {
  return "detect_leaks=0";
}
