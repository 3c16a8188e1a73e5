// SPDX-License-Identifier: Apache-2.0
#pragma once

#include <string>

#include "replay/history/replayer.hpp"

namespace lockstep {

/// Writes all shards of an idle node, in order, as a snapshot in the existing directory `to`.
[[nodiscard]] Result<void> save_shards(Disk& disk, const std::string& to,
                                       std::span<const std::unique_ptr<Executor>> executors,
                                       const SnapshotHeader& header, const Application& application);

/// Writes the state of `replayer`, which must be at the end of a batch, as a snapshot in the existing directory `to`.
[[nodiscard]] Result<void> save_snapshot(Replayer& replayer, const std::string& to);

/// Replays `from` up to, but not including, the batch that contains `seq`, and saves that state as a snapshot in `to`.
/// Returns the snapshot's batch index. Fails if the hashes that the node recorded do not confirm the state. The caller
/// must then remove the snapshot file.
[[nodiscard]] Result<std::uint64_t> save_snapshot_before(const DataDirectory& from, const Application& application,
                                                         std::uint64_t seq, const std::string& to,
                                                         ReplayerOptions options = {});

}  // namespace lockstep
