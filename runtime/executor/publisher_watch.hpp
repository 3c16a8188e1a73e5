// SPDX-License-Identifier: Apache-2.0
#pragma once

/// Reports which watched actors have published an event or stopped. Actors are grouped into buckets by the hash of
/// their address, so that the check after each handler is a single bit test, regardless of the number of subscribers.
/// Executor thread only.

#include <bitset>
#include <cstdint>
#include <vector>

namespace lockstep {

class PublisherWatch {
 public:
  using Bucket = std::uint16_t;

  /// Starts watching the actor whose address hash is `hash`, and returns its hash bucket. The watch ends when any actor
  /// in that bucket publishes an event or stops.
  Bucket watch(std::uint64_t hash) {
    changed_.reserve(watched_.size());
    watched_[bucket_of(hash)] = true;
    return bucket_of(hash);
  }
  void note_change(std::uint64_t hash) {
    if (!watched_[bucket_of(hash)]) return;
    watched_[bucket_of(hash)] = false;
    changed_.push_back(bucket_of(hash));
  }
  /// Calls visit(bucket) for each watched bucket in which an actor has published or stopped since the last call.
  template <class Visit>
  void take_changes(Visit&& visit) {
    for (const Bucket bucket : changed_) visit(bucket);
    changed_.clear();
  }

 private:
  static Bucket bucket_of(std::uint64_t hash) { return static_cast<Bucket>(hash >> 16U); }

  std::bitset<UINT16_MAX + 1> watched_;
  std::vector<Bucket> changed_;
};

}  // namespace lockstep
