// SPDX-License-Identifier: Apache-2.0
#pragma once

/// A journal that starts from a snapshot begins with a segment that holds no batches, only the snapshot's position.

#include <string>

#include "journal/disk/disk.hpp"
#include "journal/format/snapshot_format.hpp"

namespace lockstep {

/// Durably creates the empty first segment of a journal that starts from `snapshot`. `segment_id` must exceed 1,
/// because readers assume that segment 1 starts at batch 1. Blocking.
[[nodiscard]] Result<void> make_sealed_start(Disk& disk, const std::string& directory, const SnapshotHeader& snapshot,
                                             std::uint64_t replica_id, std::uint64_t segment_id);

}  // namespace lockstep
