// SPDX-License-Identifier: Apache-2.0
#include "cluster/membership/membership_history.hpp"

#include <algorithm>
#include <utility>

#include "base/log.hpp"
#include "runtime/io/sockets.hpp"

namespace lockstep::cluster {

MembershipHistory::MembershipHistory(const consensus::StoredState& stored) {
  if (stored.snapshot) {
    changes_.push_back({stored.snapshot->mark.membership_index, stored.snapshot->mark.membership});
    commit(stored.snapshot->mark.index);
  }
  append(stored.first_index, stored.entries);
}

[[gnu::no_stack_protector]] bool MembershipHistory::append(consensus::Index first_index,
                                                           std::span<const consensus::Entry> entries) {
  bool changed = false;
  // Drop the uncommitted membership changes that the new entries overwrite. A committed change can be overwritten only
  // by an identical entry, so it stays.
  for (; changes_.size() > committed_ && changes_.back().index >= first_index; changed = true) changes_.pop_back();
  for (std::size_t at = 0; at < entries.size(); ++at) {
    const consensus::Index index = first_index + at;
    if (entries[at].kind != consensus::EntryKind::membership) continue;
    if (!changes_.empty() && changes_.back().index >= index) {  // Already committed.
      remember(entries[at].membership);
      continue;
    }
    changes_.push_back({index, entries[at].membership});
    changed = true;
  }
  return changed;
}

bool MembershipHistory::commit(consensus::Index index) {
  bool changed = false;
  for (; committed_ < changes_.size() && changes_[committed_].index <= index; ++committed_) {
    remember(changes_[committed_].membership);
    changed = true;
  }
  for (; committed_ > 1; --committed_) changes_.pop_front();
  return changed;
}

void MembershipHistory::remember(const consensus::Membership& membership) {
  // Raft removes one member at a time, so a larger step is the founding of a cluster or a forced reconfiguration.
  const auto size_before = std::exchange(remembered_size_, membership.size());
  if (size_before > 2 && membership.size() == 1) all_time_members_.clear();
  for (const consensus::Member& member : membership) all_time_members_.insert(member.id);
}

bool MembershipHistory::was_removed(consensus::NodeId node) const {
  return committed() != nullptr && all_time_members_.contains(node) &&
         consensus::find_member(committed()->membership, node) == nullptr;
}

std::vector<consensus::NodeId> MembershipHistory::removed() const {
  std::vector<consensus::NodeId> nodes;
  for (const consensus::NodeId node : all_time_members_)
    if (was_removed(node)) nodes.push_back(node);
  return nodes;
}

PeerAddresses peer_addresses(const MembershipHistory& history, consensus::NodeId self) {
  PeerAddresses addresses;
  const auto add = [&](const consensus::Membership& membership) {
    for (const consensus::Member& member : membership) {
      const bool is_known = std::ranges::contains(addresses.peers, member.id, &PeerAddress::node);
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
    if (!std::ranges::contains(addresses.peers, node, &PeerAddress::node))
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
