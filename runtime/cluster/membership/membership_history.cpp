// SPDX-License-Identifier: Apache-2.0
#include "runtime/cluster/membership/membership_history.hpp"

#include <utility>

namespace lockstep::cluster {

MembershipHistory::MembershipHistory(const consensus::StoredState& stored) {
  if (stored.snapshot) {
    changes_.push_back({stored.snapshot->mark.membership_index, stored.snapshot->mark.membership});
    commit(stored.snapshot->mark.index);
  }
  append(stored.first_index, stored.entries);
}

bool MembershipHistory::append(consensus::Index first_index, std::span<const consensus::Entry> entries) {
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
  if (std::exchange(remembered_size_, membership.size()) > 2 && membership.size() == 1) all_time_members_.clear();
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

}  // namespace lockstep::cluster
