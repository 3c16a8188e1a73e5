// SPDX-License-Identifier: Apache-2.0
#pragma once

/// Changes the data directory of a stopped node, so that it executes again after a divergence or repeated crashes.
/// cluster/recovery/start_steps.hpp describes what it archives.
///
/// Blocking; single-threaded.

#include <cstdint>
#include <functional>
#include <optional>
#include <string>

#include "base/error.hpp"
#include "cluster/recovery/member_state.hpp"
#include "journal/disk/disk.hpp"
#include "replay/debugger/doubted_requests.hpp"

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

/// Saves the journal and the hashes up to `batch` in a bundle, and logs its path or the error.
void save_break_bundle(const std::string& directory, std::uint64_t batch);

}  // namespace lockstep::cluster
