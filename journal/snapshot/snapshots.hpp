// SPDX-License-Identifier: Apache-2.0
#pragma once

/// Lists, removes and selects the snapshots in a data directory. Startup uses the newest valid snapshot that the
/// journal continues from. If there is none, it replays from batch 1, provided the journal has not been pruned.
///
/// Corrupt snapshots are skipped. A valid snapshot is an error if it belongs to another cluster, has a different chain
/// hash than the journal, or is ahead of the journal. Blocking; single-threaded.

#include <functional>
#include <optional>
#include <string>
#include <string_view>
#include <vector>

#include "base/error.hpp"
#include "journal/disk/disk.hpp"
#include "journal/snapshot/snapshot_reader.hpp"

namespace lockstep {

/// Follows the name of a snapshot whose state was corrupt in memory. No start and no restore uses such a file.
inline constexpr std::string_view corrupt_copy_suffix = ".bad";

/// Returns the batch indexes in the snapshot file names, newest first.
[[nodiscard]] Result<std::vector<std::uint64_t>> list_snapshots(Disk& disk, const std::string& directory);

/// Removes temporary snapshot files left by a crash.
[[nodiscard]] Result<void> remove_temporary_snapshots(Disk& disk, const std::string& directory);

/// Removes snapshots taken before batch `previous_index`, but always retains the `keep` newest snapshots, and
/// those for which `is_needed` returns true.
[[nodiscard]] Result<void> remove_older_snapshots(Disk& disk, const std::string& directory, std::size_t keep,
                                                  std::uint64_t previous_index,
                                                  const std::function<bool(std::uint64_t)>& is_needed = {});

struct SnapshotChoice {
  std::optional<SnapshotReader> snapshot;  ///< The checked snapshot to load. If unset, replay from batch 1.
  std::vector<std::string> skip_reasons;   ///< The reason for each skipped snapshot.
};
/// Returns the ascending ids of the segments needed to replay from `snapshot`. Fails if the journal starts too late,
/// ends too early or has a different chain hash.
[[nodiscard]] Result<std::vector<std::uint64_t>> segments_after_snapshot(Disk& disk, const std::string& directory,
                                                                         const SnapshotHeader& snapshot);

enum class SnapshotUse {
  startup,
  resumption,  ///< A start whose caller has checked the newest snapshot against the hash log, so it need not be listed.
  inspection,
};
/// Decides whether an open snapshot is usable.
using SnapshotValidator = std::function<Result<void>(SnapshotReader&)>;
/// Selects the newest usable snapshot at or before batch `last_index`. If there is none, selects a replay from batch 1
/// or, if the journal was pruned, the oldest snapshot after `last_index`. At startup, and always on a cluster member,
/// snapshots that the hard state does not list are tried last. Verifies each whole file that it tries, unless there is
/// a `validator`. Call after recover().
[[nodiscard]] Result<SnapshotChoice> choose_snapshot(Disk& disk, const std::string& directory,
                                                     std::uint64_t last_index = UINT64_MAX,
                                                     SnapshotUse use = SnapshotUse::inspection,
                                                     const SnapshotValidator& validator = {});

}  // namespace lockstep
