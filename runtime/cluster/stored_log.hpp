// SPDX-License-Identifier: Apache-2.0
#pragma once

/// StoredLog: what a member finds of the cluster's log in its own journal at a start: the snapshot it goes on from and
/// the entries, from which the engine starts, and how far they are known to be committed. What is behind that may still
/// lose an election, and must not be executed yet. Reads the journal once, from where the hard state says that the log
/// begins (journal/format/log_base.hpp). Blocking; one thread.

#include <string>

#include "base/error.hpp"
#include "consensus/engine.hpp"
#include "journal/disk/disk.hpp"
#include "journal/format/hard_state.hpp"
#include "journal/snapshot/snapshot_reader.hpp"

namespace lockstep::cluster {

struct StoredLog {
  consensus::StoredState state;
  std::uint64_t commit_index = 0;  ///< of what is there; never more than was committed
};

/// `hard_state` is what recovery left, `snapshot` what the state is made from; null: it is executed from the first
/// batch. Refuses a journal that does not reach back to that.
[[nodiscard]] Result<StoredLog> read_stored_log(Disk& disk, const std::string& directory, const HardState& hard_state,
                                                const SnapshotReader* snapshot);

/// What can be read of a log in whose journal batches are missing.
struct CorruptLog {
  consensus::Membership members;       ///< the newest that are left; empty: none
  consensus::Index members_index = 0;  ///< of the batch that made them
  std::uint64_t commit_index = 0;      ///< as far as some block knows
};
[[nodiscard]] Result<CorruptLog> read_corrupt_log(Disk& disk, const std::string& directory,
                                                  const HardState& hard_state);

/// How the hard state keeps a vote.
[[nodiscard]] consensus::HardVote vote_of(const HardState& state);
[[nodiscard]] constexpr std::uint64_t stored_vote(consensus::NodeId voted_for) {
  return voted_for == 0 ? 0 : voted_for + 1;
}

}  // namespace lockstep::cluster
