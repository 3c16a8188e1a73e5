// SPDX-License-Identifier: Apache-2.0
#pragma once

#include <string>

#include "journal/disk/disk.hpp"

namespace lockstep {

/// Like remove_older_snapshots(), but keeps the first snapshot after each upgrade that is still in the journal. A
/// replay of that release then needs no older executable. Blocking.
[[nodiscard]] Result<void> remove_unneeded_snapshots(Disk& disk, const std::string& directory, std::size_t keep,
                                                     std::uint64_t previous_index);

}  // namespace lockstep
