// SPDX-License-Identifier: Apache-2.0
#pragma once

/// Chooses where replay starts. Blocking, read-only and single-threaded.

#include <cstdint>
#include <memory>
#include <optional>
#include <string>
#include <vector>

#include "base/error.hpp"
#include "journal/read/reader.hpp"
#include "journal/snapshot/snapshots.hpp"
#include "runtime/apply/execution.hpp"
#include "runtime/core/genesis.hpp"
#include "runtime/executor/snapshots/snapshot_load.hpp"

namespace lockstep {

/// What find_replay_start() does with the actors of a snapshot.
enum class ActorReading {
  verify,  ///< Reads and verifies them.
  keep,    ///< Also keeps them for ReplayStart::execution(), so that the file is read once.
  defer,   ///< Does not read them. Their reader must verify them, and check the root.
};

struct ReplayStart {
  std::optional<Genesis> genesis;  ///< The journal's first record (its fixed settings). Unset if the journal is empty.
  std::optional<SnapshotReader> snapshot;
  JournalPosition position;    ///< Journal position of the snapshot, or zero without one.
  SnapshotImages images = {};  ///< The snapshot's images, if they were kept. execution() takes them.

  /// Returns the load to expect of each shard, given those that a node has `measured`. If all of those are 0, counts
  /// the handlers that the snapshot's actors have run. Scales the result to below 2^20, so that new measurements soon
  /// outweigh it. Reads no file. Call before execution().
  [[nodiscard]] std::vector<std::uint64_t> shard_loads(std::vector<std::uint64_t> measured);

  /// Creates the executors and loads the snapshot, if any. Replaces `options.last_index` with `position.index`.
  [[nodiscard]] Result<std::unique_ptr<Execution>> execution(const Application& application, const Genesis& of,
                                                             Execution::Options options);
};

/// Finds the snapshot or batch to start from, as choose_snapshot() does. Logs and skips corrupt snapshots.
[[nodiscard]] Result<ReplayStart> find_replay_start(Disk& disk, const std::string& directory, std::uint64_t last_index,
                                                    SnapshotUse use = SnapshotUse::inspection,
                                                    ActorReading reading = ActorReading::verify);

/// Starts from the snapshot file at `path`, which can be outside the data directory.
[[nodiscard]] Result<ReplayStart> start_from_snapshot(Disk& disk, const std::string& path);

}  // namespace lockstep
