// SPDX-License-Identifier: Apache-2.0
#pragma once

/// Retention policy for segments that recovery no longer needs but that are useful for replay and audits.
/// Single-threaded and blocking.

#include <cstdint>
#include <string>

#include "base/error.hpp"
#include "journal/disk/disk.hpp"

namespace lockstep {

struct Retention {
  std::uint64_t max_bytes = 0;  ///< Limit on the total segment size. 0 keeps only the segments that recovery needs.
  std::int64_t max_age_ns = 0;  ///< Maximum age of a segment's newest batch. 0 means no limit.
};

/// Returns the index of the first batch to keep, or 0 to keep all. Only whole segments are pruned, so the journal may
/// exceed max_bytes by one segment.
[[nodiscard]] Result<std::uint64_t> first_batch_to_keep(Disk& disk, const std::string& directory,
                                                        const Retention& retention, std::int64_t now_ns);

}  // namespace lockstep
