// SPDX-License-Identifier: Apache-2.0
#pragma once

/// Assigns actors to shards, and shards to executors. All functions are pure.

#include <cstdint>

#include "lockstep/address.hpp"
#include "lockstep/detail/digest.hpp"

namespace lockstep {

[[nodiscard]] inline std::uint64_t address_hash(const ShortAddress& address) {
  return xxh3_64_of(address.type, address.key);
}

/// Squares an element of a Weyl sequence (Widynski, "Middle-Square Weyl Sequence RNG", 2017). Without the square, keys
/// with some common strides would use few shards.
[[nodiscard]] constexpr std::uint32_t shard_of(const ShortAddress& address, std::uint32_t shards) {
  const std::uint64_t weyl = (address.key + address.type) * 0x9E3779B97F4A7C15U;
  const HashSum square = HashSum{weyl} * weyl;
  const std::uint64_t hash = static_cast<std::uint64_t>(square) ^ static_cast<std::uint64_t>(square >> 64U);
  return static_cast<std::uint32_t>(HashSum{hash} * shards >> 64U);
}
[[nodiscard]] constexpr std::uint32_t executor_of(std::uint32_t shard, std::uint32_t executors) {
  return shard % executors;
}

}  // namespace lockstep
