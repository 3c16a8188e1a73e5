// SPDX-License-Identifier: Apache-2.0
#pragma once

/// Rescue: for a cluster that has lost a majority of its voters for good, and with it the right to decide anything. One
/// stopped member's log gets an entry that makes this member the only one; it then leads by itself, with all that its
/// own log has, and others are added to it as to any cluster. What only the lost members had is lost. An operator's
/// word that they are lost is all there is to go by: should they go on elsewhere, there are two histories.
///
/// Blocking; one thread.

#include <string>
#include <vector>

#include "consensus/entry.hpp"
#include "journal/disk/disk.hpp"
#include "journal/read/verdict.hpp"

namespace lockstep::cluster {

struct ForceReconfigureRequest {
  std::string directory = {};  ///< of a stopped member
  std::string address = {};    ///< where peers will reach it; empty: where they did
  bool accept_tail = false;    ///< the end of its journal may have been lost, and with it what was acknowledged
  std::int64_t now_ns = 0;
};

struct ForcedMembership {
  consensus::Member member;
  std::uint64_t batch = 0;                       ///< that makes it the only one
  std::vector<consensus::NodeId> left_out = {};  ///< members until then
};

/// Refuses a directory that is no member's, one whose member may not go on, and one that is in use. `findings`: what a
/// start would have cut or made good, and this did.
[[nodiscard]] Result<ForcedMembership> force_reconfigure(Disk& disk, const ForceReconfigureRequest& request,
                                                         std::vector<Finding>* findings);

}  // namespace lockstep::cluster
