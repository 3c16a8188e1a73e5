// SPDX-License-Identifier: Apache-2.0
#pragma once

/// Client protocol fuzz drivers, shared by libFuzzer and the unit tests. They abort if an input causes an invalid
/// batch, malformed output, a leaked connection or a wrong reply to another client.

#include <cstdint>
#include <span>

namespace lockstep::testing {

/// Sends `input` to a node over the binary client protocol. The first byte holds options: bit 0 sends a valid handshake
/// first, bit 1 uses the remaining bytes to mutate valid frames, and the other bits control how the data is fragmented.
void drive_native(std::span<const std::uint8_t> input);

/// Sends `input` to a node over the Redis protocol (RESP). The first byte holds options, as in drive_native().
void drive_resp(std::span<const std::uint8_t> input);

/// Verifies `input` as a message payload and reads every field if it is accepted.
void drive_verify(std::span<const std::uint8_t> input);

}  // namespace lockstep::testing
