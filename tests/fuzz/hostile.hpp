// SPDX-License-Identifier: Apache-2.0
#pragma once

/// Client protocol fuzz drivers, shared by libFuzzer and the unit tests. They abort if an input causes an invalid
/// batch, malformed output, a leaked connection or a wrong reply to another client.

#include <cstddef>
#include <cstdint>
#include <span>

namespace lockstep::testing {

/// Sends `input` as a native client. In the first byte, bit 0 prepends a valid handshake, bit 1 treats the rest as
/// patches to valid frames, and the other bits set the chunk size.
void drive_native(std::span<const std::uint8_t> input);

/// Like drive_native(), for a RESP client.
void drive_resp(std::span<const std::uint8_t> input);

/// Verifies `input` as a message payload and reads every field if it is accepted.
void drive_verify(std::span<const std::uint8_t> input);

}  // namespace lockstep::testing
