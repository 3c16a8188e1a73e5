// SPDX-License-Identifier: Apache-2.0
#pragma once

/// Chooses where replay starts. Startup uses the newest snapshot, for speed. Offline replay verifies as much as
/// possible, so it starts at the first batch, or at the oldest snapshot if the journal was pruned.
///
/// Blocking, read-only and single-threaded.

#include <memory>
#include <optional>
#include <string>

#include "base/error.hpp"
#include "journal/read/reader.hpp"
#include "journal/snapshot/snapshots.hpp"
#include "runtime/core/genesis.hpp"
#include "runtime/executor/execution.hpp"

namespace lockstep {

struct ReplayStart {
  std::optional<Genesis> genesis;  ///< The journal's first record (its fixed settings). Unset if the journal is empty.
  std::optional<SnapshotReader> snapshot;
  JournalPosition position;  ///< Journal position of the snapshot, or zero without one.

  /// Creates the executors and loads the snapshot, if any. Replaces `options.last_index` with `position.index`.
  [[nodiscard]] Result<std::unique_ptr<Execution>> execution(const Application& application, const Genesis& of,
                                                             Execution::Options options);
};

enum class StartFrom { newest_snapshot, earliest };

/// Finds the snapshot or batch to start from. Logs and skips corrupt snapshots. Does not modify the directory.
[[nodiscard]] Result<ReplayStart> find_replay_start(Disk& disk, const std::string& directory, StartFrom from);

}  // namespace lockstep
