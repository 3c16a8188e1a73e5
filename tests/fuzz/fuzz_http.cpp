// SPDX-License-Identifier: Apache-2.0
// libFuzzer target for HTTP requests and their JSON.
#include "protocols/http/testing/http_fixture.hpp"

extern "C" int LLVMFuzzerTestOneInput(const std::uint8_t* bytes, std::size_t size) {
  static lockstep::testing::HttpFixture node;
  node.attack({reinterpret_cast<const char*>(bytes), size});
  return 0;
}

/// Disables leak detection because the node persists across inputs. The test suite checks for leaks.
extern "C" const char* __asan_default_options() {
  return "detect_leaks=0";
}
