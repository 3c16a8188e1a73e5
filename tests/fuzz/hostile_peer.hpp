// SPDX-License-Identifier: Apache-2.0
#pragma once

/// Peer protocol fuzz driver, covering attackers with and without the cluster key. Aborts if an input delivers an
/// invalid message, leaks a connection or disrupts another peer.

#include <cstdint>
#include <span>

namespace lockstep::testing {

/// Sends `input` to the peer port. The first byte selects the mode:
///   bit 0     Complete a valid handshake first.
///   bits 1-2  Identity: member, removed member or unknown node.
///   bits 3-4  Input format: raw bytes, frame bodies, a batch, or patches to valid messages.
///   bits 5-7  Chunk size.
void drive_peer(std::span<const std::uint8_t> input);

}  // namespace lockstep::testing
