// SPDX-License-Identifier: Apache-2.0
#pragma once

/// Changes the data directory of a stopped node, so that it executes again after a divergence or repeated crashes.
/// server/admin/unfence_api.hpp decides which state a cluster continues from. The state that is given up is archived:
///
///     diverged-64/hashlog           the old hash log
///     diverged-64/snap-*.snp        the snapshots after the last equal hash
///     diverged-64/diverged          what the member found when it was fenced
///
/// Blocking; single-threaded.

#include <cstdint>
#include <functional>
#include <optional>
#include <string>

#include "base/error.hpp"
#include "journal/disk/disk.hpp"
#include "replay/debugger/doubted_requests.hpp"
#include "runtime/cluster/recovery/member_state.hpp"

namespace lockstep::cluster {

struct UnfenceOptions {
  const Application* application = nullptr;  ///< Needed for a standalone node that has diverged.
  bool is_confirmed = false;                 ///< Acknowledged results may change.
  bool saves_bundle = true;                  ///< Requires the host's file system.
  std::function<void(std::uint64_t seq, std::uint64_t last_seq)> on_progress = {};
};

struct Unfenced {
  std::uint64_t diverged_at = 0;    ///< The batch at which a member diverged, or 0. It now fetches the leader's state.
  std::string crashed_at = {};      ///< ID of the invocation that kept crashing the program, or empty.
  std::uint64_t from_snapshot = 0;  ///< Batch of the snapshot from which that invocation is replayed, or 0.
  /// Set if a standalone node has lost its state. Nothing has changed then, unless the break was confirmed.
  std::optional<DoubtedRequests> doubted = {};
  std::string bundle = {};  ///< Path of the bundle of a confirmed break.
};

/// Implements `recover unfence --data`. Fails if the directory is in use, if there is nothing to do, or if a member may
/// have the only copy of results that clients have seen.
[[nodiscard]] Result<Unfenced> unfence(Disk& disk, const std::string& directory, const UnfenceOptions& options = {});

/// Takes the step Fence::Next::load or Fence::Next::resume. Call before a member's recovery. The fence ends last, so
/// the next start repeats an interrupted step.
[[nodiscard]] Result<void> complete_unfence(Disk& disk, const std::string& directory, bool saves_bundle);

/// Ends the member's fence. The caller must hold the directory's lock.
[[nodiscard]] Result<void> end_fence(Disk& disk, const std::string& directory);

}  // namespace lockstep::cluster
