// SPDX-License-Identifier: Apache-2.0
#pragma once

/// Mending: lets a member execute again that does not: since its state was not the majority's, since nobody knew whose
/// was right, or since a message crashed its program. Its journal is what the others have, so nothing is fetched: the
/// next start executes it again from behind the newest snapshot that a majority agreed on, with whatever program is
/// served then, and compares what it comes to with what the majority came to. What it had come to is kept as evidence:
///
///     diverged-64/hashlog           its roots
///     diverged-64/snap-*.snp        snapshots that nobody had agreed on yet
///     diverged-64/diverged          moved last: until then the member stays fenced, and mending it is begun again
///
/// For a directory that no process uses. Blocking; one thread.

#include <cstdint>
#include <string>

#include "base/error.hpp"
#include "journal/disk/disk.hpp"

namespace lockstep::cluster {

struct Unfenced {
  std::uint64_t differed_at = 0;    ///< the batch whose state was wrong, or not agreed on; 0: there was none
  std::uint64_t died_at = 0;        ///< the sequence number that its program died of; 0: there was none
  std::uint64_t from_snapshot = 0;  ///< the batch it executes from; 0: from the first
  bool is_compared = false;         ///< with what the majority came to at `differed_at`
  std::string evidence;             ///< where it is now; empty: there was none
};

/// Refuses a directory in use, one that is no member's, and one whose member executes.
[[nodiscard]] Result<Unfenced> mend(Disk& disk, const std::string& directory);

}  // namespace lockstep::cluster
