// SPDX-License-Identifier: Apache-2.0
#pragma once

#include <string>

#include "journal/disk/disk.hpp"

namespace lockstep {

/// Like remove_older_snapshots(), but also keeps the first snapshot after each upgrade, as long as the journal reaches
/// back to that upgrade. The batches after the upgrade can then be replayed without the previous release's executable.
/// Blocking.
[[nodiscard]] Result<void> remove_unneeded_snapshots(Disk& disk, const std::string& directory, std::size_t keep,
                                                     std::uint64_t previous_index);

}  // namespace lockstep
