// SPDX-License-Identifier: Apache-2.0
#pragma once

/// Reports when an actor whose stream has waiting subscribers publishes an event or stops. Actors are grouped into
/// buckets by the hash of their address, so that the check after each handler is a single bit test, regardless of the
/// number of subscribers. Executor thread only.

#include <bitset>
#include <cstdint>
#include <vector>

namespace lockstep {

class PublisherWatch {
 public:
  using Bucket = std::uint16_t;

  /// Asks for one notification when an actor next publishes an event or stops. `hash` is the hash of its address.
  /// Actors are watched per hash bucket, so another actor may trigger the notification. Returns the actor's bucket.
  Bucket watch(std::uint64_t hash) {
    is_used_ = true;
    changed_.reserve(watched_.size());
    watched_[bucket_of(hash)] = true;
    return bucket_of(hash);
  }
  /// Returns false if no actor has ever been watched.
  [[nodiscard]] bool is_used() const { return is_used_; }
  void note_change(std::uint64_t hash) {
    if (!watched_[bucket_of(hash)]) return;
    watched_[bucket_of(hash)] = false;
    changed_.push_back(bucket_of(hash));
  }
  /// Reports the watched actors that have published an event or stopped since the last call. Actors are tracked by hash
  /// bucket, so this calls visit(bucket) for each affected bucket.
  template <class Visit>
  void take_changes(Visit&& visit) {
    for (const Bucket bucket : changed_) visit(bucket);
    changed_.clear();
  }

 private:
  static Bucket bucket_of(std::uint64_t hash) { return static_cast<Bucket>(hash >> 16U); }

  bool is_used_ = false;
  std::bitset<UINT16_MAX + 1> watched_;
  std::vector<Bucket> changed_;
};

}  // namespace lockstep
