// SPDX-License-Identifier: Apache-2.0
#pragma once

/// Turns a due timer into a message, and keeps the actor's timers and the index up to date while its handler runs.
/// Call take(), then fire() inside the handler's step, and finish() after its commit. Executor thread only.

#include <cstddef>
#include <cstdint>
#include <optional>
#include <vector>

#include "lockstep/detail/delivery.hpp"
#include "runtime/executor/actor_store.hpp"
#include "runtime/executor/indexes/timer_index.hpp"

namespace lockstep {

class DueTimers {
 public:
  explicit DueTimers(ActorStore& actors) : actors_(actors) {}

  /// Returns the message of a due timer of an actor in `shard`. Its payload is valid until the next call. Returns
  /// nullopt if the timer was cancelled or is a compaction's.
  [[nodiscard]] std::optional<Delivery> take(const TimerIndex::Entry& entry, Shard& shard);
  /// Removes the timer, or moves it to its next deadline. A rollback of the handler undoes that. The retry of a stuck
  /// call does not need it.
  void fire(const Actor& actor, const Delivery& timer);
  void finish(const Actor& actor, const Delivery& timer);

 private:
  ActorStore& actors_;
  // These fields describe the latest timer.
  std::vector<std::byte> payload_;
  bool was_stuck_ = false;
  std::optional<std::int64_t> next_firing_ns_;  // Set if it is periodic.
};

}  // namespace lockstep
