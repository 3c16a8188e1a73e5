// SPDX-License-Identifier: Apache-2.0
#pragma once

/// Finds the breaks of a history (journal/format/history_break.hpp). The record of a break follows the batches that it
/// covers, so a replay of those batches does not meet it. The journal is read only where the snapshots or the hard
/// state show that it has a break. Blocking and read-only.

#include <cstdint>
#include <vector>

#include "replay/core/data_directory.hpp"
#include "replay/core/history_file.hpp"

namespace lockstep {

/// Returns the breaks that cover any of the batches from `first_batch` to `last_batch`, oldest first. On a fenced
/// member, the batches since its divergence count as one.
[[nodiscard]] Result<std::vector<KnownBreak>> find_breaks(const DataDirectory& directory, std::uint64_t first_batch,
                                                          std::uint64_t last_batch);

}  // namespace lockstep
