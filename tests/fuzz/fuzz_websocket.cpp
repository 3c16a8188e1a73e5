// SPDX-License-Identifier: Apache-2.0
// libFuzzer target for WebSocket frames, and for the JSON frames of the native protocol inside them.
#include "protocols/http/testing/http_fixture.hpp"
#include "tests/fuzz/fuzzer.hpp"

void fuzz(const std::uint8_t* bytes, std::size_t size) {
  static lockstep::testing::HttpFixture node;
  node.attack_websocket({reinterpret_cast<const char*>(bytes), size});
}
