// SPDX-License-Identifier: Apache-2.0
#pragma once

/// Lets a member apply the log again after a state hash mismatch or repeated handler crashes stopped it. The journal is
/// intact, so nothing is fetched. The next start replays from the newest snapshot confirmed by a majority and compares
/// the result with the majority's hash, if known. The mismatching state is archived:
///
///     diverged-64/hashlog           the old hash log
///     diverged-64/snap-*.snp        snapshots not confirmed by a majority
///     diverged-64/diverged          the marker file that stops the member from applying the log. It is moved last,
///                                   so it remains in effect if this operation is interrupted.
///
/// The member must be stopped. Blocking; single-threaded.

#include <cstdint>
#include <string>

#include "base/error.hpp"
#include "journal/disk/disk.hpp"

namespace lockstep::cluster {

struct Unfenced {
  std::uint64_t diverged_at = 0;    ///< Batch at which the state diverged, or 0.
  std::string crashed_at;           ///< ID of the invocation that kept crashing the program, or empty.
  std::uint64_t from_snapshot = 0;  ///< Batch of the snapshot to replay from, or 0.
  bool is_compared = false;         ///< True if the next start will check its state against the majority's hash.
  std::string evidence;             ///< Folder to which the mismatching state was moved, or empty.
};

/// Prepares a member's data directory so that the member applies the log again at its next start. Fails if the
/// directory is in use, belongs to a standalone node, or shows neither a state mismatch nor repeated handler crashes.
[[nodiscard]] Result<Unfenced> unfence(Disk& disk, const std::string& directory);

}  // namespace lockstep::cluster
