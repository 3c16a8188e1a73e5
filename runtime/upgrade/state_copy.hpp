// SPDX-License-Identifier: Apache-2.0
#pragma once

/// The copy of its state that a node keeps for a live upgrade. The node and the next release take turns:
///
///     update() ──▶ the next release migrates snapshot() ──▶ keep_result() ──▶ update() ...
///
/// The migration of an actor depends only on the actor's image. StateCopy remembers the digest of the image from which
/// each result came, and update() copies only the actors that have another digest. It never asks what happened to an
/// actor in between. Each migration therefore gives the same result as one of the whole state.
///
/// A client could make two images with one digest (base/state_digest.hpp). An update from an Execution therefore also
/// compares each ActorHeader, which counts the actor's handlers. A migrated actor had no unsaved changes, so a later
/// save of a hosted object also follows a handler.
///
/// A changed actor replaces its earlier result in place if it fits, so the copy stays about as large as the state.
/// Blocking; not thread-safe. The object is unusable after an error.

#include <atomic>
#include <cstdint>
#include <functional>
#include <span>
#include <utility>
#include <vector>

#include "runtime/upgrade/memory_snapshot.hpp"

namespace lockstep {

class Execution;

class StateCopy {
 public:
  /// `empty` is a result of MemorySnapshot::create(). Any thread may set `is_cancelled` to make update() fail soon.
  explicit StateCopy(MemorySnapshot empty, const std::atomic<bool>* is_cancelled = nullptr)
      : snapshot_(std::move(empty)), is_cancelled_(is_cancelled) {}

  /// Brings the copy to the state in a snapshot file. Verifies the images that it copies.
  [[nodiscard]] Result<void> update(SnapshotReader& file);
  /// Brings the copy to the state of `execution`, which must not have changed since the hashes in `header` were
  /// computed. Any thread may call this function while the executors run no handler, query or checkpoint.
  [[nodiscard]] Result<void> update(Execution& execution, const SnapshotHeader& header,
                                    std::span<const std::byte> manifest);
  /// Notes where the migration has left each actor, and frees the memory between the actors.
  [[nodiscard]] Result<void> keep_result();

  [[nodiscard]] MemorySnapshot& snapshot() { return snapshot_; }
  /// Returns the number of actors that the last update() has copied.
  [[nodiscard]] std::uint64_t copied_actors() const { return copied_actors_; }

 private:
  struct Entry {
    SnapshotArena stored = {};      ///< Its size is 0 if the next release has removed the actor's type.
    Digest source = {};             ///< Of the image that the node has copied.
    std::uint64_t header_hash = 0;  ///< Of the ActorHeader in that image.
    std::uint64_t room_bytes = 0;
  };
  /// The arenas of one shard of the node's state. Arena 0 holds the shard's tables.
  struct ShardSource {
    SnapshotShard shard;
    std::function<bool(std::size_t, const Entry&)> is_source_of;  ///< Only for actors.
    std::function<SnapshotArena(std::size_t)> describe;
    std::function<Result<std::uint64_t>(std::size_t, std::uint64_t offset)> copy;  ///< Returns Entry::header_hash.
  };
  struct Update;

  [[nodiscard]] Result<void> update_shards(SnapshotHeader header, std::span<const std::byte> manifest,
                                           std::span<const ShardSource> sources);
  [[nodiscard]] Result<void> update_shard(std::vector<Entry>& entries, const ShardSource& source, Update& update);
  [[nodiscard]] Result<void> write_entries();
  [[nodiscard]] Result<void> replace(Entry& entry, const ShardSource& source, std::size_t index);

  MemorySnapshot snapshot_;
  const std::atomic<bool>* is_cancelled_;  // Relaxed: it publishes no data.
  SnapshotHeader result_;                  // The header after the last migration.
  std::vector<std::vector<Entry>> shards_;
  std::uint64_t copied_actors_ = 0;
  bool awaits_result_ = false;
};

}  // namespace lockstep
