// SPDX-License-Identifier: Apache-2.0
#pragma once

/// A segment that holds no batch, and is sealed: what a journal begins with whose history goes on behind a snapshot. It
/// says behind which batch. Blocking; one thread.

#include <string>

#include "journal/disk/disk.hpp"
#include "journal/format/snapshot_format.hpp"

namespace lockstep {

/// Makes segment `segment_id` (above 1, which begins with batch 1), durable under its name.
[[nodiscard]] Result<void> make_sealed_start(Disk& disk, const std::string& directory, const SnapshotHeader& behind,
                                             std::uint64_t replica_id, std::uint64_t segment_id);

}  // namespace lockstep
