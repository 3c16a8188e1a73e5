// SPDX-License-Identifier: Apache-2.0
#pragma once

/// StoredLog is the Raft state read from the journal at startup: snapshot, entries and commit index. Entries after the
/// commit index may still be truncated and must not be executed yet. Blocking. Single-threaded.

#include <optional>
#include <string>
#include <vector>

#include "base/error.hpp"
#include "cluster/consensus/engine.hpp"
#include "cluster/snapshot/snapshot_manifest.hpp"
#include "journal/disk/disk.hpp"
#include "journal/format/hard_state.hpp"

namespace lockstep::cluster {

struct StoredLog {
  consensus::StoredState state;
  std::uint64_t commit_index = 0;          ///< Highest index known to be committed; at most the last entry's index.
  std::vector<std::uint64_t> activations;  ///< The batches that hold an activate record, in ascending order.
};

/// Reads the log after recovery. `snapshot` is Raft's snapshot, or unset if the log starts at the first batch. Fails if
/// the journal does not cover that starting point. Reads no batch before `from_index`. If that follows
/// first_needed_entry(), `saved` must be the result of read_saved_log(), and must reach it.
[[nodiscard]] Result<StoredLog> read_stored_log(Disk& disk, const std::string& directory, const HardState& hard_state,
                                                const std::optional<SnapshotManifest>& snapshot,
                                                std::uint64_t from_index = 0, std::vector<consensus::Entry> saved = {});

/// Saves the entries up to the snapshot of a clean stop (saved_entries.hpp), if that lets a start skip a segment.
[[nodiscard]] Result<void> save_log(Disk& disk, const std::string& directory, const consensus::Engine& engine);
/// Returns the entries that save_log() has saved for the snapshot of batch `index`, or none.
[[nodiscard]] Result<std::vector<consensus::Entry>> read_saved_log(Disk& disk, const std::string& directory,
                                                                   const HardState& hard_state, std::uint64_t index);

/// Returns the first batch that read_stored_log() needs with the newest snapshot that `hard_state` lists.
[[nodiscard]] std::uint64_t first_needed_entry(const HardState& hard_state);

/// The Raft state that can still be read from a journal with gaps.
struct CorruptLog {
  consensus::Membership members;       ///< The newest readable membership; may be empty.
  consensus::Index members_index = 0;  ///< Index of that membership entry.
  std::uint64_t commit_index = 0;      ///< Highest commit index in any readable block.
};
[[nodiscard]] Result<CorruptLog> read_corrupt_log(Disk& disk, const std::string& directory,
                                                  const HardState& hard_state);

/// Convert a vote from and to its hard state encoding: node ID + 1, or 0 for no vote.
[[nodiscard]] consensus::HardVote vote_of(const HardState& state);
[[nodiscard]] constexpr std::uint64_t stored_vote(consensus::NodeId voted_for) {
  return voted_for == 0 ? 0 : voted_for + 1;
}

}  // namespace lockstep::cluster
