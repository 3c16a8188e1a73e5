// SPDX-License-Identifier: Apache-2.0
#pragma once

/// PeerAddresses: whom a member connects with, by what its log says of the members. Pure; any thread.

#include <vector>

#include "runtime/cluster/membership/membership_history.hpp"
#include "runtime/cluster/transport/peer_mesh.hpp"

namespace lockstep::cluster {

struct PeerAddresses {
  std::vector<PeerAddress> peers;    ///< members of the newest membership, or of the last committed one
  std::vector<RemovedPeer> removed;  ///< who was a member, and is none by what is committed
};

[[nodiscard]] PeerAddresses peer_addresses(const MembershipHistory& history, consensus::NodeId self);

}  // namespace lockstep::cluster
