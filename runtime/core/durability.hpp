// SPDX-License-Identifier: Apache-2.0
#pragma once

#include <cstdint>

namespace lockstep {

/// Selects when a standalone node commits a batch: after a disk sync, after the write, or while still in memory.
enum class Durability : std::uint8_t { fsync, write, none };

}  // namespace lockstep
