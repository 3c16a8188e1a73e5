// SPDX-License-Identifier: Apache-2.0
#pragma once

/// Assigns actors to shards, and shards to executors. All functions are pure.

#include <cstddef>
#include <cstdint>

#include "lockstep/address.hpp"
#include "lockstep/detail/digest.hpp"

namespace lockstep {

[[nodiscard]] inline std::uint64_t address_hash(const Address& address) {
  static_assert(sizeof(Address) == 16 && offsetof(Address, key) == 8);
  return xxh3_64_of(std::uint64_t{address.zero} << 32 | address.type, address.key);
}
[[nodiscard]] constexpr std::uint32_t shard_of(std::uint64_t hash, std::uint32_t shards) {
  // Avoid the division if the shard count is a power of two, as it is by default.
  const bool is_power = (shards & (shards - 1)) == 0;
  return static_cast<std::uint32_t>(is_power ? hash & (shards - 1) : hash % shards);
}
/// Location of an actor. Computed once per message because it costs a hash and a division.
struct Home {
  std::uint64_t hash = 0;  ///< Hash of the actor's address, used to look up the actor within its shard.
  std::uint32_t shard = 0;
};
[[nodiscard]] inline Home home_of(const Address& address, std::uint32_t shards) {
  const std::uint64_t hash = address_hash(address);
  return {hash, shard_of(hash, shards)};
}
[[nodiscard]] constexpr std::uint32_t executor_of(std::uint32_t shard, std::uint32_t executors) {
  return shard % executors;
}

}  // namespace lockstep
