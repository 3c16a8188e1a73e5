// SPDX-License-Identifier: Apache-2.0
#pragma once

/// Cache line size, for avoiding false sharing. std::hardware_destructive_interference_size is unsuitable because it
/// varies with -mtune.

#include <cstddef>

namespace lockstep {

inline constexpr std::size_t cache_line_bytes = 64;

}  // namespace lockstep
