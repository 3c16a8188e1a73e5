// SPDX-License-Identifier: Apache-2.0
#pragma once

/// Derives a member's peers from the memberships in its log. Thread-safe.

#include <vector>

#include "runtime/cluster/membership/membership_history.hpp"
#include "runtime/cluster/transport/peer_mesh.hpp"

namespace lockstep::cluster {

struct PeerAddresses {
  std::vector<PeerAddress> peers;    ///< Union of the newest and the committed membership.
  std::vector<RemovedPeer> removed;  ///< Former members whose removal is committed.
};

[[nodiscard]] PeerAddresses peer_addresses(const MembershipHistory& history, consensus::NodeId self);

}  // namespace lockstep::cluster
