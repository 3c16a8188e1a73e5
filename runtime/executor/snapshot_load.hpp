// SPDX-License-Identifier: Apache-2.0
#pragma once

#include <memory>
#include <span>

#include "journal/snapshot/snapshot_reader.hpp"
#include "runtime/executor/executor.hpp"

namespace lockstep {

/// Loads a verified snapshot into all the executors of a node, which must be new and have the snapshot's number of
/// shards. The executors are unusable after an error. With `take_memory`, the executors take over the large images
/// of a snapshot in memory, which is unusable afterwards.
[[nodiscard]] Result<void> load_snapshot(SnapshotReader& snapshot, std::span<const std::unique_ptr<Executor>> executors,
                                         bool take_memory = false);

}  // namespace lockstep
