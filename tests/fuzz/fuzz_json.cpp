// SPDX-License-Identifier: Apache-2.0
// libFuzzer target for the verification, JSON conversion and forwarding of messages.
#include "protocols/json/testing/json_round_trip.hpp"
#include "tests/fuzz/fuzzer.hpp"

void fuzz(const std::uint8_t* bytes, std::size_t size) {
  using namespace lockstep;
  using namespace lockstep::drawing;
  const auto input = std::as_bytes(std::span(bytes, size));
  check_round_trip({input.begin(), input.end()});
  if (const auto parsed = fbs::message_from_json(type_of<Drawing>(), {reinterpret_cast<const char*>(bytes), size}))
    check_round_trip(*parsed);

  // Random bytes rarely form a valid message, so also treat the input as a list of edits to a valid message. Each edit
  // is a 16-bit offset and the byte to store there.
  static const auto valid = fbs::message_from_json(type_of<Drawing>(), full_drawing).value();
  auto edited = valid;
  for (std::size_t i = 0; i + 3 <= size; i += 3)
    edited[fbs::load<std::uint16_t>(&input[i]) % edited.size()] = input[i + 2];
  check_round_trip(edited);
}
