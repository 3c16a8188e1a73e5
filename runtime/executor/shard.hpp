// SPDX-License-Identifier: Apache-2.0
#pragma once

/// A set of actors whose messages are totally ordered (docs/reference/determinism.md, "Order"). A shard also holds a
/// running hash of the actors' output, the client sessions, and the messages deferred to the next batch. Sessions and
/// deferred messages are stored and hashed like actor state.
///
/// Executor thread only. Running out of host memory or address space aborts the process, not just the handler.

#include <cstddef>
#include <cstdint>
#include <optional>
#include <span>
#include <vector>

#include "lockstep/detail/actor_header.hpp"
#include "lockstep/detail/actor_type.hpp"
#include "lockstep/detail/arena.hpp"
#include "lockstep/detail/digest.hpp"
#include "lockstep/detail/effects.hpp"
#include "runtime/core/genesis.hpp"
#include "runtime/executor/actor_directory.hpp"
#include "runtime/executor/actor_messages.hpp"
#include "runtime/executor/session_table.hpp"
#include "runtime/memory/shard_memory.hpp"

namespace lockstep {

/// A view of one actor. The results of header() and root() are invalid after a commit, which may move the arena.
struct Actor {
  Address address;
  const ActorType* type = nullptr;
  Arena* arena = nullptr;

  [[nodiscard]] ActorHeader& header() const { return *reinterpret_cast<ActorHeader*>(arena->first_block_data()); }
  [[nodiscard]] std::byte* root() const { return arena->first_block_data() + sizeof(ActorHeader); }
};

/// Returns the size of the block that holds an actor's ActorHeader and struct.
[[nodiscard]] inline std::uint32_t first_block_bytes(const ActorType& type) {
  return static_cast<std::uint32_t>(sizeof(ActorHeader)) + type.root_bytes;
}

class Shard {
 public:
  /// Creates a shard without actors. `barrier` is the executor's undo log, which all of its shards share.
  Shard(std::uint32_t number, const Genesis& genesis, WriteBarrier& barrier);
  Shard(const Shard&) = delete;
  Shard& operator=(const Shard&) = delete;

  [[nodiscard]] std::uint32_t number() const { return number_; }

  /// Returns null if the actor does not exist or has stopped. `hash` is address_hash(address). The shard has a single
  /// Actor object, so the result is valid only until the shard finds, creates or removes another actor.
  [[nodiscard]] Actor* find(const Address& address, std::uint64_t hash) {
    return selected_.type != nullptr && selected_.address == address ? &selected_ : look_up(address, hash);
  }
  /// Returns true if the shard has this actor. A stopped actor counts until it is removed at the end of the batch.
  [[nodiscard]] bool contains(const Address& address, std::uint64_t hash) const {
    return directory_.find(address, hash).has_value();
  }
  /// Creates an actor with an empty arena. Returns null if that would exceed shard_memory_bytes.
  [[nodiscard]] Actor* create(const Address& address, std::uint64_t hash, const ActorType& type);
  /// Clears the actor that find() has cached. Call when that actor has stopped.
  void deselect() { selected_ = {}; }
  /// Deletes an actor and frees its memory.
  void remove(const Address& address, std::uint64_t hash);
  /// Returns the actor that owns arena `index` of memory(). `index` must not be one of the shard's internal arenas,
  /// which are numbered below own_arenas.
  [[nodiscard]] const Address& owner_of(std::uint32_t index) const { return directory_.address(index - own_arenas); }

  /// Running hash of the shard's output: replies, actor messages and failures.
  Digest effects;

  /// Stores an actor message that the current batch could not deliver, so that the next batch delivers it.
  void defer(std::span<const std::byte> frame);
  /// Returns the oldest deferred message, or an empty span. drop_deferred() removes that message.
  [[nodiscard]] std::span<const std::byte> deferred() const;
  void drop_deferred();

  [[nodiscard]] SessionTable& sessions() { return *sessions_; }

  /// Number of arenas for the shard's own data (deferred messages and sessions). The actors' arenas come after them.
  static constexpr std::uint32_t own_arenas = 2;
  /// Index of the internal arena that holds the deferred messages.
  static constexpr std::uint32_t deferred_arena = 0;
  [[nodiscard]] ShardMemory& memory() { return memory_; }
  /// Restores internal arena `index` of a new shard. The shard is unusable after an error.
  [[nodiscard]] Result<void> restore_own(std::uint32_t index, std::uint64_t image_bytes, GrowingBuffer buffer);
  /// Adds an actor whose memory is read from a snapshot. The shard is unusable after an error.
  [[nodiscard]] Result<Actor*> restore_actor(const Address& address, const ActorType& type, std::uint64_t image_bytes,
                                             GrowingBuffer buffer);

  /// Returns the digest of the shard's state. Call only between handlers.
  [[nodiscard]] Digest state_digest() { return memory_.digest(); }
  /// Returns true if a page of an existing actor is unchanged since the last state_digest() call.
  [[nodiscard]] bool matches_hash(const Address& address, std::uint64_t page) const {
    const std::uint32_t index = own_arenas + directory_.find(address, address_hash(address)).value();
    return !memory_.is_dirty(index, page) && memory_.is_intact(index, page);
  }

 private:
  // The linked list of messages deferred to the next batch. It is stored at the start of the arena that holds them.
  struct ActorMessageHeader {
    Link first;  // Each block holds a message followed by the Link to the next block.
    Link last;
  };

  /// Index of the internal arena that holds the session table.
  static constexpr std::uint32_t session_arena = 1;

  [[nodiscard]] Arena& own_arena() const { return messages_; }
  [[nodiscard]] ActorMessageHeader& deferred_messages() const;
  [[nodiscard]] Actor* look_up(const Address& address, std::uint64_t hash);
  Actor& select(std::uint32_t actor_number);

  std::uint32_t number_;
  Genesis genesis_;
  WriteBarrier& barrier_;

  ShardMemory memory_;
  Arena& messages_;
  std::optional<SessionTable> sessions_;
  // Maps each actor's address to a number n. That actor's memory is arena own_arenas + n, because the first arenas hold
  // the shard's internal data.
  ActorDirectory directory_;
  Actor selected_;
};

}  // namespace lockstep
