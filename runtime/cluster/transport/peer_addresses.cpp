// SPDX-License-Identifier: Apache-2.0
#include "runtime/cluster/transport/peer_addresses.hpp"

#include <algorithm>

#include "base/log.hpp"
#include "runtime/io/endpoint.hpp"

namespace lockstep::cluster {

PeerAddresses peer_addresses(const MembershipHistory& history, consensus::NodeId self) {
  PeerAddresses addresses;
  const auto add = [&](const consensus::Membership& membership) {
    for (const consensus::Member& member : membership) {
      const bool is_known = std::ranges::find(addresses.peers, member.id, &PeerAddress::node) != addresses.peers.end();
      if (member.id == self || is_known) continue;
      // Addresses are validated when added, so a parse error indicates corruption or a different program.
      const auto at = parse_endpoint(member.address);
      // The founder of a cluster had no address while it was standalone.
      if (!at && !member.address.empty())
        log(LogLevel::error, "cluster", "node {} has an invalid address: {}", member.id, at.error().message);
      addresses.peers.push_back({member.id, at ? *at : io::Endpoint{}, member.role == consensus::MemberRole::voter});
    }
  };
  if (history.newest() != nullptr) add(history.newest()->membership);
  if (history.committed() != nullptr) add(history.committed()->membership);
  for (const consensus::NodeId node : history.removed())
    if (std::ranges::find(addresses.peers, node, &PeerAddress::node) == addresses.peers.end())
      addresses.removed.push_back({node, history.committed()->index});
  return addresses;
}

consensus::Membership with_advertised_addresses(const consensus::Membership& members, const PeerMesh& peers) {
  consensus::Membership moved = members;
  for (consensus::Member& member : moved)
    if (const std::string_view address = peers.advertised_address(member.id); !address.empty())
      member.address = address;
  // Addresses must stay unique, so undo the change for a member whose new address another member also has. The restored
  // address can collide in turn, so repeat. Each member is restored at most once, which bounds the passes.
  for (std::size_t pass = 0; pass < moved.size(); ++pass)
    for (std::size_t i = 0; i < moved.size(); ++i)
      if (std::ranges::count(moved, moved[i].address, &consensus::Member::address) > 1)
        moved[i].address = members[i].address;
  return moved;
}

}  // namespace lockstep::cluster
