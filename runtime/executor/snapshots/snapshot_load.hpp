// SPDX-License-Identifier: Apache-2.0
#pragma once

#include <cstdint>
#include <memory>
#include <span>
#include <vector>

#include "journal/snapshot/snapshot_reader.hpp"
#include "lockstep/address.hpp"
#include "runtime/memory/growing_buffer.hpp"

namespace lockstep {

class ActorHost;
class Executor;
struct TablesView;

/// Loads the tables of a shard into a new executor, which is unusable after an error. Call it for every shard in
/// ascending order, and restore_actor() for each of the executor's own actors. Then call Executor::resume().
[[nodiscard]] Result<void> restore_tables(Executor& executor, std::uint32_t shard, const TablesView& tables,
                                          const Digest& effects);

/// Adds an actor of a snapshot to a new host. Call it in snapshot order, once the sessions have been restored. The host
/// is unusable after an error.
[[nodiscard]] Result<void> restore_actor(ActorHost& host, std::uint32_t shard, const ShortAddress& expected,
                                         std::uint64_t image_bytes, GrowingBuffer buffer);
/// Like restore_actor(), for the stored arena `index` of a host with an ActorLoader. May be called during a handler.
[[nodiscard]] Result<void> load_actor(ActorHost& host, std::uint32_t shard, std::uint32_t index,
                                      const ShortAddress& expected, std::uint64_t image_bytes, GrowingBuffer buffer);

/// Loads a verified snapshot into all the executors of a node, which must be new and have the snapshot's number of
/// shards. The executors are unusable after an error. If `take_memory` is set and the snapshot is in memory, the
/// executors take ownership of its arenas instead of copying them. The snapshot is then unusable.
[[nodiscard]] Result<void> load_snapshot(SnapshotReader& snapshot, std::span<const std::unique_ptr<Executor>> executors,
                                         bool take_memory = false);

/// The images of a snapshot file, in the order of SnapshotReader::arenas().
using SnapshotImages = std::vector<GrowingBuffer>;

/// Reads a snapshot file once, and verifies each image against the state hash.
[[nodiscard]] Result<SnapshotImages> read_images(SnapshotReader& snapshot);
/// Like load_snapshot(), but takes the result of read_images() and reads nothing.
[[nodiscard]] Result<void> load_images(const SnapshotReader& snapshot, SnapshotImages images,
                                       std::span<const std::unique_ptr<Executor>> executors);
/// Like load_snapshot(), but reads only the shards' tables. All actors stay stored, so the executors need an
/// ActorLoader.
[[nodiscard]] Result<void> load_without_actors(SnapshotReader& snapshot,
                                               std::span<const std::unique_ptr<Executor>> executors);

}  // namespace lockstep
