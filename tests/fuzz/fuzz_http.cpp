// SPDX-License-Identifier: Apache-2.0
// libFuzzer target for HTTP requests and their JSON.
#include "protocols/http/testing/http_fixture.hpp"
#include "tests/fuzz/fuzzer.hpp"

void fuzz(const std::uint8_t* bytes, std::size_t size) {
  static lockstep::testing::HttpFixture node;
  node.attack({reinterpret_cast<const char*>(bytes), size});
}
