// SPDX-License-Identifier: Apache-2.0
#pragma once

/// A set of actors whose messages are totally ordered (docs/reference/determinism.md, "Order"). A shard also holds a
/// running hash of their output, per-batch resource limits, client sessions and messages postponed to the next batch.
/// The last two are stored and hashed like actor state.
///
/// Executor thread only. Running out of host memory or address space aborts the process, not just the handler.

#include <cstddef>
#include <cstdint>
#include <deque>
#include <memory>
#include <optional>
#include <span>
#include <vector>

#include "lockstep/detail/actor_header.hpp"
#include "lockstep/detail/actor_type.hpp"
#include "lockstep/detail/arena.hpp"
#include "lockstep/detail/digest.hpp"
#include "lockstep/detail/effects.hpp"
#include "runtime/core/genesis.hpp"
#include "runtime/executor/actor_messages.hpp"
#include "runtime/executor/session_table.hpp"
#include "runtime/memory/shard_memory.hpp"

namespace lockstep {

/// Pointers to an actor's state in this process. The object has a stable address.
struct Actor {
  Address address;
  const ActorType* type = nullptr;
  Arena* arena = nullptr;
  ActorHeader* header = nullptr;
  std::byte* root = nullptr;
};

class Shard {
 public:
  /// `barrier` is shared by all shards of the executor.
  Shard(std::uint32_t number, const Genesis& genesis, WriteBarrier& barrier);
  /// Returns the address space reserved per shard.
  [[nodiscard]] static std::uint64_t reserved_bytes(const Genesis& genesis);
  Shard(const Shard&) = delete;
  Shard& operator=(const Shard&) = delete;

  [[nodiscard]] std::uint32_t number() const { return number_; }

  /// Returns null if there is no such actor. `hash` is address_hash(address).
  [[nodiscard]] Actor* find(const Address& address, std::uint64_t hash) const {
    const std::size_t mask = directory_.size() - 1;
    for (std::size_t at = hash >> 32U & mask; directory_[at].actor != nullptr; at = (at + 1) & mask) {
      if (directory_[at].hash == hash && directory_[at].actor->address == address) return directory_[at].actor;
    }
    return nullptr;
  }
  /// Creates an actor with an empty arena. Returns null if that would exceed shard_memory_bytes.
  [[nodiscard]] Actor* create(const Address& address, std::uint64_t hash, const ActorType& type);
  /// Reverts the last create().
  void undo_create(std::uint64_t hash);

  /// Returns how many more effects and effect bytes the shard may produce in `batch`.
  [[nodiscard]] EffectBudget& budget(std::uint64_t batch) {
    if (budget_batch_ != batch) {
      budget_batch_ = batch;
      budget_ = {genesis_.shard_effects, genesis_.shard_effect_bytes};
    }
    return budget_;
  }

  /// Running hash of the shard's output: replies, actor messages and failures.
  Digest effects;

  /// Stores this shard's sorted messages for the next batch. They must fit shard_deferred_bytes.
  void defer(std::span<const Mailbox::Entry> entries);
  /// Returns the messages saved by defer(), stored back to back with their headers.
  [[nodiscard]] std::span<const std::byte> deferred() const;
  void drop_deferred();

  [[nodiscard]] SessionTable& sessions() { return *sessions_; }

  /// Number of arenas for the shard's own data (deferred messages and sessions). The actors' arenas come after them.
  static constexpr std::uint32_t own_arenas = 2;
  [[nodiscard]] ShardMemory& memory() { return *memory_; }
  /// Restores internal arena `index` of a new shard. The shard is unusable after an error.
  [[nodiscard]] Result<void> restore_own(std::uint32_t index, std::uint64_t image_bytes, const ShardMemory::Fill& fill);
  /// Adds an actor whose memory is read from a snapshot. The shard is unusable after an error.
  [[nodiscard]] Result<Actor*> restore_actor(const Address& address, const ActorType& type, std::uint64_t image_bytes,
                                             const ShardMemory::Fill& fill);

  /// Returns the digest of the shard's state. Call only between handlers.
  [[nodiscard]] Digest state_digest() { return memory_->digest(); }

 private:
  struct ActorMessageHeader {  // Locates the messages deferred to the next batch. Stored first in their arena.
    Link frames;
    std::uint32_t zero = 0;
    std::uint64_t bytes = 0;
  };
  struct Slot {
    std::uint64_t hash = 0;
    Actor* actor = nullptr;
  };

  /// Indexes of the internal arenas.
  static constexpr std::uint32_t message_arena = 0;
  static constexpr std::uint32_t session_arena = 1;

  [[nodiscard]] Arena& own_arena() const { return memory_->arena(message_arena); }
  [[nodiscard]] ActorMessageHeader& deferred_messages() const;
  void insert(const Slot& slot);
  void grow();

  std::uint32_t number_;
  Genesis genesis_;
  WriteBarrier& barrier_;
  EffectBudget budget_;
  std::uint64_t budget_batch_ = 0;

  std::unique_ptr<ShardMemory> memory_;
  std::optional<SessionTable> sessions_;
  std::deque<Actor> actors_;
  std::vector<Slot> directory_;  // Open-addressing hash table of actors; the size is a power of two.
};

}  // namespace lockstep
