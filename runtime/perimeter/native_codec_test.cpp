// SPDX-License-Identifier: Apache-2.0
#include "runtime/perimeter/native_codec.hpp"

#include <doctest/doctest.h>

#include <string>

#include "base/text.hpp"

namespace lockstep::native_codec_test {

template <class T>
std::string hex_of(const T& object) {
  return hex_bytes(std::as_bytes(std::span(&object, 1)));
}

TEST_CASE("the frame header wire format is stable") {
  wire::FrameHeader header;
  header.length = 0x01020304;
  header.kind = wire::FrameKind::request;
  header.ack_distance = 0x0506;
  header.request = 0x1112131415161718;
  header.message_type = 0x21222324;
  header.actor_type = 0x25262728;
  header.key = 0x3132333435363738;
  CHECK(hex_of(header) ==
        "04030201"
        "03"
        "00"
        "0605"
        "1817161514131211"
        "24232221"
        "28272625"
        "3837363534333231");
}

TEST_CASE("the hello, hello_ok and error wire formats are stable") {
  wire::Hello hello;
  hello.capabilities = wire::capability_queries;
  hello.resume_session = 0x0102030405060708;
  hello.token_bytes = 32;
  hello.cluster_tag = 9;
  CHECK(hex_of(hello) ==
        "4c4f434b53544550"
        "0200"
        "0200"
        "01000000"
        "0807060504030201"
        "0000000000000000"
        "0000000000000000"
        "2000000000000000"
        "0900000000000000");
  wire::HelloOk ok;
  ok.session = 0x10203;
  ok.max_payload_bytes = 65536;
  ok.max_in_flight = 4096;
  ok.reply_window = 1024;
  ok.session_expiry_ms = 60'000;
  ok.principal = 7;
  ok.cluster_tag = 9;
  ok.idempotency_window_ms = 300'000;
  CHECK(hex_of(ok) ==
        "4c4f434b53544550"
        "0200"
        "0000"
        "00000000"
        "0302010000000000"
        "0000000000000000"
        "0000000000000000"
        "00000100"
        "00100000"
        "00040000"
        "60ea0000"
        "0700000000000000"
        "0900000000000000"
        "e0930400"
        "00000000");
  CHECK(hex_of(wire::ErrorBody{wire::WireError::trapped, 7}) == "0800000007000000");
}

}  // namespace lockstep::native_codec_test
