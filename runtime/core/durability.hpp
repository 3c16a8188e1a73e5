// SPDX-License-Identifier: Apache-2.0
#pragma once

#include <cstdint>

namespace lockstep {

/// What "committed" means on one node: synced to disk, written to the kernel's device queue, or in memory.
enum class Durability : std::uint8_t { fsync, write, none };

}  // namespace lockstep
