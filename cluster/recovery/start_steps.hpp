// SPDX-License-Identifier: Apache-2.0
#pragma once

/// The steps of a start that replace one state with another (start_plan.hpp). They keep these invariants:
///
/// * A step stores its completion last, so the next start repeats an interrupted one.
/// * A member takes a step for a break only after that break has committed.
/// * No state that a node gives up is deleted. It moves to a folder, on which no decision depends:
///
///       diverged-64/hashlog           the old hash log
///       diverged-64/snap-*.snp        the snapshots after the last equal hash
///       diverged-64/diverged          why the node gave them up
///
/// Blocking; single-threaded.

#include <cstdint>
#include <functional>
#include <string>

#include "base/error.hpp"
#include "journal/disk/disk.hpp"
#include "journal/format/hard_state.hpp"

namespace lockstep::cluster {

/// Takes the step Fence::Next::load or Fence::Next::resume. If that crosses a break, first calls `before_break` with
/// the batch of the fence. Takes the directory's lock.
[[nodiscard]] Result<void> complete_unfence(Disk& disk, const std::string& directory,
                                            const std::function<void(std::uint64_t batch)>& before_break = {});

/// Returns the oldest break of a stored skip for which the node has not yet changed its files, or zeros.
[[nodiscard]] HistoryBreak find_pending_break(Disk& disk, const std::string& directory, const HardState& state);
/// Archives what the node has computed without the skips of those breaks. Takes the directory's lock.
[[nodiscard]] Result<void> enter_pending_epochs(Disk& disk, const std::string& directory);

// The caller of these functions must hold the directory's lock.

/// Ends the member's fence.
[[nodiscard]] Result<void> end_fence(Disk& disk, const std::string& directory);

/// Prepares for a replay that may give other results than those in the range of `confirmed`. Any build may run it.
[[nodiscard]] Result<void> store_break(HardStateFile& hard_state, const HistoryBreak& confirmed);

/// Archives the hashes and snapshots after `equal_batch` in the folder of `batch`, except for the listed snapshot.
[[nodiscard]] Result<void> archive_state(Disk& disk, const std::string& directory, const HardState& state,
                                         std::uint64_t batch, std::uint64_t equal_batch);

/// Makes the snapshot of batch `index` the one from which the node starts.
[[nodiscard]] Result<void> set_start_snapshot(Disk& disk, const std::string& directory, HardStateFile& hard_state,
                                              std::uint64_t index);

}  // namespace lockstep::cluster
