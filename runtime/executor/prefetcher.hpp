// SPDX-License-Identifier: Apache-2.0
#pragma once

/// Prefetcher loads what the next few handlers will read into the CPU's cache, so that their cache misses overlap: the
/// actors, and the entries and other actors that their hints name (lockstep/prefetch.hpp). It never writes to the
/// state. Executor thread only, between handlers.

#include <array>
#include <cstddef>
#include <cstdint>

#include "lockstep/application.hpp"
#include "runtime/executor/actor_store.hpp"

namespace lockstep {

class Prefetcher {
 public:
  static constexpr std::size_t window = 16;

  Prefetcher(const Application& application, ActorStore& store, std::uint32_t shards)
      : application_(application), store_(store), shards_(shards) {}

  /// Decides what is worth loading for `messages` upcoming messages. Returns false if nothing is. A batch with skips
  /// must not follow hints, because a skipped message may be unreadable.
  [[nodiscard]] bool begin(std::size_t messages, bool may_follow_hints) {
    if (messages < min_messages) return false;
    loads_actors_ = store_.count() >= min_actors;
    may_follow_hints_ = may_follow_hints;
    follows_hints_ = may_follow_hints && application_.has_prefetch_hints() &&
                     store_.metrics().state_bytes.value() >= min_state_bytes;
    return loads_actors_ || follows_hints_;
  }
  [[nodiscard]] bool follows_hints() const { return follows_hints_; }

  [[nodiscard]] bool is_full() const { return count_ == window; }
  /// Adds a message, unless another executor owns `target`.
  void add(const ShortAddress& target, std::uint32_t message_type, const std::byte* payload) {
    const std::uint32_t shard = shard_of(target, shards_);
    if (store_.owns(shard)) add(store_.shard(shard).memory, target, message_type, payload);
  }
  /// Adds a message to an actor of the shard that has `memory`.
  void add(const ShardMemory& memory, const ShortAddress& target, std::uint32_t message_type,
           const std::byte* payload) {
    messages_[count_++] = {&memory, &memory.prefetch_bucket(target), target.key, target.type, message_type, payload};
  }
  /// Starts loading the data of the added messages, and forgets them.
  void run();

 private:
  /// Below these limits there is too little to overlap, or the data probably stays in the cache.
  static constexpr std::size_t min_messages = 4;
  static constexpr std::uint64_t min_actors = 2048;
  static constexpr std::uint64_t min_state_bytes = 2U << 20U;

  struct Message {
    const ShardMemory* memory;
    const std::uint32_t* bucket;
    std::uint64_t key;
    std::uint32_t actor_type;
    std::uint32_t message_type;
    const std::byte* payload;
  };

  void load_hinted_actors(std::span<const Message> messages);
  void follow_hints(std::span<const Message> messages);

  const Application& application_;
  ActorStore& store_;
  std::uint32_t shards_;
  bool loads_actors_ = false;
  bool may_follow_hints_ = false;
  bool follows_hints_ = false;
  std::size_t count_ = 0;
  std::array<Message, window> messages_;
  std::array<ShortAddress, window * detail::max_hints_per_message> hinted_actors_;
  std::array<detail::Probe, window * detail::max_hints_per_message * detail::max_keys_per_hint> probes_;
};

}  // namespace lockstep
