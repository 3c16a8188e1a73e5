// SPDX-License-Identifier: Apache-2.0
#pragma once

/// Forced reconfiguration after permanent quorum loss. Appends an entry to a stopped member's log that makes it the
/// only member. That member then elects itself, and new members can be added. Entries stored only on the other members
/// are lost.
/// The operator must ensure that those members never run again: otherwise the result is a split brain.
///
/// Blocking. Single-threaded.

#include <string>
#include <vector>

#include "cluster/consensus/entry.hpp"
#include "journal/disk/disk.hpp"
#include "journal/read/tail_classification.hpp"

namespace lockstep::cluster {

struct ForceReconfigureRequest {
  std::string directory = {};  ///< Data directory of a stopped member.
  std::string address = {};    ///< New peer address; empty keeps the current one.
  bool accept_tail = false;    ///< Proceed even if acknowledged batches may be lost.
};

struct ForcedMembership {
  consensus::Member member;
  std::uint64_t batch = 0;                       ///< Index of the new membership entry.
  std::vector<consensus::NodeId> left_out = {};  ///< The removed members.
};

/// Makes a stopped member the only member of its cluster. Fails if its data directory is in use or belongs to a
/// standalone or removed node. `findings` receives the truncations and repairs made by journal recovery.
[[nodiscard]] Result<ForcedMembership> force_reconfigure(Disk& disk, const ForceReconfigureRequest& request,
                                                         std::vector<Finding>* findings);

}  // namespace lockstep::cluster
