// SPDX-License-Identifier: Apache-2.0
#pragma once

/// The actors that the running transaction has invoked, other than that of its first handler. Each has its own
/// ActorStep, which stays open until the transaction ends. Memory is kept for later transactions, so only the largest
/// transaction so far, a very wide one, or one that overwrites a large part of an actor, allocates. Executor thread
/// only.

#include <malloc.h>

#include <array>
#include <cstddef>
#include <cstdint>
#include <memory>
#include <optional>
#include <span>
#include <vector>

#include "runtime/crash/crash_marker.hpp"
#include "runtime/executor/handlers/actor_step.hpp"

namespace lockstep {

struct Participant : ActorStep {
  explicit Participant(std::size_t undo_budget_bytes) : ActorStep(undo_budget_bytes, /*is_preallocated=*/false) {}

  Shard* shard = nullptr;
  InvocationInfo info;  ///< Its first invocation in the transaction. Set only for an observer or for evidence.
  bool has_events = false;
  std::vector<std::byte> sends;  ///< Its effects.
  std::vector<StagedTimer> timers;
  /// Set if the transaction has run the actor's upgraded(). That handler's messages are the first bytes of `sends`.
  std::optional<std::size_t> upgrade_send_bytes;

 private:
  friend class Participants;

  Participant* next_ = nullptr;  // In its bucket, or in its list of unused objects.
  Participant** bucket_ = nullptr;
  bool is_large_ = false;
};

class Participants {
 public:
  explicit Participants(std::size_t undo_budget_bytes) : undo_budget_bytes_(undo_budget_bytes) {}

  /// Returns the participant that has arena `index` of `shard`, or null.
  [[nodiscard]] Participant* find(const Shard& shard, std::uint32_t index) {
    Participant* found = bucket_of(shard, index);
    while (found != nullptr && (found->shard != &shard || found->arena.index() != index)) found = found->next_;
    return found;
  }

  /// Adds a participant, and attaches it to arena `index` of `shard`.
  [[nodiscard]] Participant& add(Shard& shard, std::uint32_t index, const Application::Dispatch& dispatch) {
    const bool is_large = shard.memory.image(index).size() > large_arena_bytes;
    Participant*& unused = unused_[is_large ? 1 : 0];
    if (unused == nullptr) [[unlikely]]
      unused = allocate(is_large);
    Participant& added = *std::exchange(unused, unused->next_);
    added.bucket_ = &bucket_of(shard, index);
    added.next_ = std::exchange(*added.bucket_, &added);
    added.shard = &shard;
    added.attach(shard, index, *dispatch.type, dispatch.first_block_bytes);
    in_order_[count_++] = &added;
    return added;
  }

  /// Sets the observer of each participant's writes, which may be null. Call between transactions.
  void observe_writes(WriteObserver* observer) {
    observer_ = observer;
    for (const auto& each : owned_) each->arena.observe_writes(observer);
  }

  /// Returns the participants in the order in which they were added.
  [[nodiscard]] std::span<Participant* const> all() const { return {in_order_.data(), count_}; }

  /// Removes all participants. Their `actor` is valid until the next add(). Unless `has_output`, the caller guarantees
  /// that their flags are unset and their lists are empty.
  void clear(bool has_output) {
    for (Participant* const each : all()) {
      if (has_output) [[unlikely]] {
        each->has_events = false;
        each->sends.clear();
        each->timers.clear();
        each->upgrade_send_bytes.reset();
      }
      each->arena.undo_log().shrink_if_above(kept_undo_bytes);
      *each->bucket_ = nullptr;
      each->next_ = std::exchange(unused_[each->is_large_ ? 1 : 0], each);
    }
    count_ = 0;
  }

  /// Frees the memory of a very wide transaction. Call between transactions. It invalidates every `actor`.
  void trim() {
    if (bucket_mask_ < kept_participants) return;
    WriteObserver* const observer = observer_;
    *this = Participants(undo_budget_bytes_);
    observer_ = observer;
    ::malloc_trim(0);
  }

 private:
  /// The bitmap of an undo log grows to 1/128 of the largest arena that it has covered. Large arenas therefore have
  /// their own handles, of which a transaction rarely needs many.
  static constexpr std::size_t large_arena_bytes = 1U << 20U;
  static constexpr std::size_t kept_participants = 4096;
  static constexpr std::size_t kept_undo_bytes = 256U << 10U;

  [[nodiscard]] Participant*& bucket_of(const Shard& shard, std::uint32_t index) {
    return buckets_[(index + 0x9E3779B1 * shard.number) & bucket_mask_];
  }
  /// Returns a list of new objects. A wide transaction gets many at once, so that they are adjacent on the heap. New
  /// actors, or the copies for a snapshot, would otherwise lie between them and keep their pages after trim().
  [[gnu::noinline]] Participant* allocate(bool is_large) {
    Participant* list = nullptr;
    for (std::size_t left = 1 + owned_.size() / 64; left != 0; --left) {
      Participant& added = *owned_.emplace_back(std::make_unique<Participant>(undo_budget_bytes_));
      added.arena.observe_writes(observer_);
      added.is_large_ = is_large;
      added.next_ = std::exchange(list, &added);
    }
    in_order_.resize(owned_.size());
    if (owned_.size() > buckets_.size()) grow_buckets();
    return list;
  }
  void grow_buckets() {
    buckets_.assign(4 * buckets_.size(), nullptr);
    bucket_mask_ = static_cast<std::uint32_t>(buckets_.size() - 1);
    for (Participant* const each : all()) {
      each->bucket_ = &bucket_of(*each->shard, each->arena.index());
      each->next_ = std::exchange(*each->bucket_, each);
    }
  }

  std::size_t undo_budget_bytes_;
  WriteObserver* observer_ = nullptr;
  std::size_t count_ = 0;
  std::vector<Participant*> in_order_;
  std::array<Participant*, 2> unused_ = {};  // For small and for large arenas.
  std::uint32_t bucket_mask_ = 255;
  std::vector<Participant*> buckets_ = std::vector<Participant*>(bucket_mask_ + 1);
  std::vector<std::unique_ptr<Participant>> owned_;
};

}  // namespace lockstep
