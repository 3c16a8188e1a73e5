// SPDX-License-Identifier: Apache-2.0
#pragma once

/// Assigns actors to shards, and shards to executors.

#include <array>
#include <cstdint>
#include <span>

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
  const std::uint64_t hash = fold_multiply(weyl, weyl);
  return static_cast<std::uint32_t>(HashSum{hash} * shards >> 64U);
}

/// The executor of each shard. It is local to one process, and no result depends on it. Any executor may own shard 0,
/// and an executor may own no shard. It must not change while an executor uses it.
class Placement {
 public:
  static constexpr std::uint32_t shards_limit = 4096;

  /// Assigns the shards to the executors in turn.
  explicit Placement(std::uint32_t executors) : executors_(executors) {
    for (std::uint32_t shard = 0; executors > 1 && shard < shards_limit; ++shard) assign(shard, shard % executors);
  }
  /// Gives all shards to one executor.
  constexpr Placement() = default;

  /// Gives each shard, from the busiest down, to the executor with the least load so far. The busiest executor then has
  /// at most 4/3 of the optimum (Graham, "Bounds on Multiprocessing Timing Anomalies", 1969). `loads` has one element
  /// for each shard, in any unit.
  ///
  /// The shards without load are divided by count. Where it can, that division separates the `likely_actors` of
  /// each type, which may become busy.
  [[nodiscard]] static Placement balanced(std::uint32_t executors, std::span<const std::uint64_t> loads,
                                          std::span<const ShortAddress> likely_actors);

  void assign(std::uint32_t shard, std::uint32_t executor) { owners_[shard] = static_cast<std::uint16_t>(executor); }
  [[nodiscard]] std::uint32_t executor_of(std::uint32_t shard) const { return owners_[shard]; }
  [[nodiscard]] std::uint32_t executors() const { return executors_; }

 private:
  void spread_idle(std::span<const std::uint64_t> loads, std::span<const ShortAddress> likely_actors);

  std::uint32_t executors_ = 1;
  std::array<std::uint16_t, shards_limit> owners_{};
};

inline constexpr Placement single_executor;

}  // namespace lockstep
