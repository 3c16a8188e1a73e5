// SPDX-License-Identifier: Apache-2.0
#pragma once

/// Derives a member's peers from the memberships in its log. Thread-safe.

#include <vector>

#include "runtime/cluster/membership/membership_history.hpp"
#include "runtime/cluster/transport/peer_mesh.hpp"

namespace lockstep::cluster {

struct PeerAddresses {
  std::vector<PeerAddress> peers;    ///< The other members, from both the newest and the committed membership.
  std::vector<RemovedPeer> removed;  ///< Former members whose removal is committed.
};

[[nodiscard]] PeerAddresses peer_addresses(const MembershipHistory& history, consensus::NodeId self);

/// Returns a copy of `members` in which each address is replaced by the one that the member currently advertises.
/// Addresses must be unique, so a member keeps its old address while another member has the new one.
[[nodiscard]] consensus::Membership with_advertised_addresses(const consensus::Membership& members,
                                                              const PeerMesh& peers);

}  // namespace lockstep::cluster
