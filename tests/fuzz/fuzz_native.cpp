// SPDX-License-Identifier: Apache-2.0
// libFuzzer target for lockstep's binary client protocol.
#include "tests/fuzz/hostile.hpp"

extern "C" int LLVMFuzzerTestOneInput(const std::uint8_t* bytes, std::size_t size) {
  lockstep::testing::drive_native({bytes, size});
  return 0;
}

/// Disables leak detection because the node persists across inputs. The test suite checks for leaks.
extern "C" const char* __asan_default_options() {
  return "detect_leaks=0";
}
