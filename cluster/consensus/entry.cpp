// SPDX-License-Identifier: Apache-2.0
#include "cluster/consensus/entry.hpp"

#include <algorithm>

namespace lockstep::consensus {

const Member* find_member(const Membership& membership, NodeId id) {
  const auto found = std::ranges::find(membership, id, &Member::id);
  return found == membership.end() ? nullptr : &*found;
}

bool is_voter(const Membership& membership, NodeId id) {
  const Member* const member = find_member(membership, id);
  return member != nullptr && member->role == MemberRole::voter;
}

std::size_t voter_count(const Membership& membership) {
  return static_cast<std::size_t>(std::ranges::count(membership, MemberRole::voter, &Member::role));
}

std::string_view fault_of(const Membership& membership) {
  for (auto member = membership.begin(); member != membership.end(); ++member) {
    if (member->id == 0) return "member id must not be 0";
    if (member->role > MemberRole::spare) return "invalid member role";
    if (member->address.find('\0') != std::string::npos) return "member address contains a NUL byte";
    for (auto other = membership.begin(); other != member; ++other) {
      if (other->id == member->id) return "duplicate member id";
      if (other->address == member->address) return "duplicate member address";
    }
  }
  return voter_count(membership) == 0 ? "membership has no voter" : "";
}

}  // namespace lockstep::consensus
