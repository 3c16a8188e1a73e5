// SPDX-License-Identifier: Apache-2.0
#pragma once

/// Checks the structure of a snapshot that someone else may have written, before any handler runs on it. A node does
/// not check its own snapshots.

#include <string>

#include "base/error.hpp"
#include "journal/disk/disk.hpp"
#include "lockstep/application.hpp"

namespace lockstep {

/// Reads the whole snapshot. Fails with ErrorCode::corrupt if the memory of an actor is malformed
/// (actors/src/state/arena_check.hpp). `application` may be null. If it has the snapshot's layout, the check also
/// covers the indexes of tables.
[[nodiscard]] Result<void> check_snapshot_structure(Disk& disk, const std::string& path,
                                                    const Application* application);

}  // namespace lockstep
