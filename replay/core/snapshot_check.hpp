// SPDX-License-Identifier: Apache-2.0
#pragma once

/// Checks the structure of a snapshot that someone else may have written, before any handler runs on it. A node does
/// not check its own snapshots.

#include <map>
#include <span>
#include <string>
#include <utility>

#include "base/error.hpp"
#include "journal/disk/disk.hpp"
#include "journal/snapshot/snapshot_reader.hpp"
#include "lockstep/application.hpp"
#include "lockstep/state_descriptor.hpp"

namespace lockstep {

class StructureCheck {
 public:
  /// `application` may be null. If it has the snapshot's layout, the check also covers the indexes of tables.
  [[nodiscard]] static Result<StructureCheck> of(const SnapshotReader& snapshot, const Application* application);

  /// Fails with ErrorCode::corrupt if the verified image of `arena` is malformed (actors/src/state/arena_check.hpp).
  [[nodiscard]] Result<void> check(const SnapshotArena& arena, std::span<const std::byte> image) const;

 private:
  std::string path_;
  std::map<std::uint32_t, std::pair<std::string, StateDescriptor>> types_;  // With their names.
};

/// Reads the whole snapshot, and applies a StructureCheck to each image.
[[nodiscard]] Result<void> check_snapshot_structure(Disk& disk, const std::string& path,
                                                    const Application* application);

}  // namespace lockstep
