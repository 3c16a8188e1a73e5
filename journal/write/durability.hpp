// SPDX-License-Identifier: Apache-2.0
#pragma once

#include <cstdint>

namespace lockstep {

/// Selects when a node counts a batch as stored: after a disk sync, once it is in the kernel's page cache, or while it
/// is still in the memory of the process. The values are part of the peer protocol.
enum class Durability : std::uint8_t { fsync = 0, write = 1, none = 2 };

}  // namespace lockstep
