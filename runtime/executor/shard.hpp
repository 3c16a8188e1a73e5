// SPDX-License-Identifier: Apache-2.0
#pragma once

/// A shard is a set of actors whose messages are totally ordered (docs/reference/determinism.md, "Order"). Executor
/// thread only.

#include <bit>
#include <cstddef>
#include <cstdint>
#include <memory>
#include <span>
#include <vector>

#include "base/state_digest.hpp"
#include "lockstep/detail/actor_header.hpp"
#include "lockstep/detail/actor_type.hpp"
#include "lockstep/detail/effects.hpp"
#include "runtime/core/genesis.hpp"
#include "runtime/core/placement.hpp"
#include "runtime/memory/shard_memory.hpp"

namespace lockstep {

/// A view of one actor. The results of header() and root() are invalid after a commit, which may move the arena.
struct Actor {
  const ActorType* type = nullptr;
  Arena* arena = nullptr;

  [[nodiscard]] ActorHeader& header() const { return *reinterpret_cast<ActorHeader*>(arena->first_block_data()); }
  [[nodiscard]] Address address() const { return header().address(); }
  [[nodiscard]] std::byte* root() const { return arena->first_block_data() + sizeof(ActorHeader); }
  /// Returns true until the actor's first handler starts.
  [[nodiscard]] bool is_new() const { return header().invocations == 0; }
};

/// Returns the hash of an effect and of the request that caused it. It goes into the shard's output hash, and is also
/// the checksum of a stored reply. It is NH over the header, the request and the body, followed by reduce(). Two
/// different inputs have the same hash with a probability of 2^-63, or 2^-56 for a body over 2 KiB
/// (base/state_digest.hpp).
[[nodiscard]] inline std::uint64_t effect_hash(const EffectHeader& effect, Requester requester, std::uint64_t request) {
  const auto* const bytes = reinterpret_cast<const std::byte*>(&effect);
  const std::uint64_t cause[] = {requester.bits(), request};
  HashSum sum = nh_product(bytes, nh_key_bytes()) + nh_product(bytes + 16, nh_key_bytes() + 16) +
                nh_product(cause, nh_key_bytes() + 32);
  const std::size_t payload_bytes = padded_bytes(effect.length);
  if (payload_bytes - 1 >= page_bytes / 2) [[unlikely]] {
    if (payload_bytes != 0) sum += image_sum(effect.body()) * page_weight(1U << 24U);
  } else {
    const std::byte* const end = bytes + sizeof effect + payload_bytes;
    auto at = -static_cast<std::ptrdiff_t>(payload_bytes);
    do sum += nh_product(end + at, nh_key_bytes() + page_bytes + at);
    while ((at += 16) != 0);
  }
  return reduce(to_digest(sum));
}

struct Shard {
  Shard(std::uint32_t shard_number, const Genesis& genesis)
      : number(shard_number), memory(genesis.shard_memory_bytes, genesis.hash_secret) {}

  /// Extends the running hash of the shard's output. Each step is a bijection of the earlier value, so a difference
  /// between two replicas persists. `hash` must be pseudorandom, so that later differences do not cancel it.
  void add_effect(std::uint64_t hash) {
    effects.low = std::rotl((effects.low + hash) * 0x9E3779B97F4A7C15U, 29);
    effects.high += effects.low;
  }

  const std::uint32_t number;
  bool is_watched = false;            ///< Maintained by ChangeWatch.
  Digest effects;                     ///< Running hash of the shard's output: replies, actor messages and failures.
  std::uint64_t recent_handlers = 0;  ///< Handlers since the shard was last hashed. It is not part of the state.
  ShardMemory memory;
  std::vector<std::byte> deferred;  ///< The Envelopes that the next batch delivers first.
};

/// The shards of one executor.
class ShardSet {
 public:
  /// Creates the shards that `placement` assigns to executor `index`.
  ShardSet(const Genesis& genesis, std::uint32_t index, const Placement& placement)
      : count_(genesis.shards), shards_(genesis.shards) {
    for (std::uint32_t number = 0; number < count_; ++number) {
      if (placement.executor_of(number) != index) continue;
      shards_[number] = std::make_unique<Shard>(number, genesis);
      owned_.push_back(number);
    }
  }

  /// These two functions return a shard that must be in this set.
  [[nodiscard]] Shard& operator[](std::uint32_t number) const { return *shards_[number]; }
  [[nodiscard]] Shard& of(const ShortAddress& actor) const { return *shards_[shard_of(actor, count_)]; }

  /// Returns the shard of `actor`, or null if it is not in this set.
  [[nodiscard]] Shard* find(const ShortAddress& actor) const { return shards_[shard_of(actor, count_)].get(); }
  [[nodiscard]] bool owns(std::uint32_t number) const { return shards_[number] != nullptr; }
  /// Returns the numbers of the shards in ascending order.
  [[nodiscard]] std::span<const std::uint32_t> owned() const { return owned_; }

 private:
  std::uint32_t count_;                         // Of all executors.
  std::vector<std::unique_ptr<Shard>> shards_;  // Null if another executor owns the shard.
  std::vector<std::uint32_t> owned_;
};

}  // namespace lockstep
