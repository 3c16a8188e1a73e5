// SPDX-License-Identifier: Apache-2.0
#pragma once

/// Reports the changes of actors for which subscribers wait. Actors are grouped into buckets by the hash of their
/// address, so that the check after a handler is a bit test, regardless of the number of subscribers. The handlers of a
/// shard without a watched actor do not make that check. Executor thread only.

#include <bitset>
#include <cstdint>
#include <vector>

#include "runtime/executor/shard.hpp"

namespace lockstep {

class ChangeWatch {
 public:
  using Bucket = std::uint32_t;
  /// Both kinds include the stop of the actor.
  enum class Change : std::uint8_t { event, handler };

  /// Asks for one notification when an actor of `shard` next publishes an event, or commits a handler. `hash` is the
  /// hash of its address. Another actor of the same bucket may trigger the notification. Returns that bucket.
  Bucket watch(Shard& shard, std::uint64_t hash, Change change) {
    if (!shard.is_watched) shards_.push_back(&shard);
    shard.is_watched = true;
    watches_handlers_ |= change == Change::handler;
    changed_.reserve(watched_.size());
    watched_[bucket_of(hash, change)] = true;
    return bucket_of(hash, change);
  }
  /// Lets handlers skip their checks again. Call only if nobody waits for a notification.
  void disarm() {
    for (Shard* const shard : shards_) shard->is_watched = false;
    shards_.clear();
    watches_handlers_ = false;
  }
  [[nodiscard]] bool watches_events() const { return !shards_.empty(); }
  [[nodiscard]] bool watches_handlers() const { return watches_handlers_; }
  void note(const ShortAddress& actor, Change change) {
    const Bucket bucket = bucket_of(address_hash(actor), change);
    if (!watched_[bucket]) return;
    watched_[bucket] = false;
    changed_.push_back(bucket);
  }
  /// Calls visit(bucket) for each watched bucket that has changed since the last call.
  template <class Visit>
  void take_changes(Visit&& visit) {
    for (const Bucket bucket : changed_) visit(bucket);
    changed_.clear();
  }

 private:
  static Bucket bucket_of(std::uint64_t hash, Change change) {
    return 2U * static_cast<std::uint16_t>(hash >> 16U) + static_cast<Bucket>(change);
  }

  bool watches_handlers_ = false;
  std::vector<Shard*> shards_;
  std::bitset<2 * (UINT16_MAX + 1)> watched_;
  std::vector<Bucket> changed_;
};

}  // namespace lockstep
