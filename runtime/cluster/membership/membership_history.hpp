// SPDX-License-Identifier: Apache-2.0
#pragma once

/// MembershipHistory: the memberships that a node's log holds, by the entries they stand in: which one holds now, which
/// one is committed, and who was a member once. It learns them from what lies on the disk at a start, and then from
/// every append the engine asks for; where an append replaces entries, what they said is forgotten.
///
/// Pure logic: no clock, no I/O. One thread.

#include <cstddef>
#include <deque>
#include <set>
#include <span>
#include <vector>

#include "consensus/engine.hpp"

namespace lockstep::cluster {

class MembershipHistory {
 public:
  struct Change {
    consensus::Index index = 0;
    consensus::Membership membership;
  };

  MembershipHistory() = default;
  explicit MembershipHistory(const consensus::StoredState& stored);

  /// The log from `first_index` on is `entries`. Whether a membership came or went by it.
  bool append(consensus::Index first_index, std::span<const consensus::Entry> entries);
  /// All up to `index` is committed. Whether a membership became so by it.
  bool commit(consensus::Index index);

  /// The last of the log, committed or not; null: the log says of nobody that he is a member.
  [[nodiscard]] const Change* newest() const { return changes_.empty() ? nullptr : &changes_.back(); }
  /// The last committed one; null before.
  [[nodiscard]] const Change* committed() const { return committed_ == 0 ? nullptr : &changes_[committed_ - 1]; }
  /// A committed membership has it no more, although an earlier one had.
  [[nodiscard]] bool was_removed(consensus::NodeId node) const;
  /// All of those.
  [[nodiscard]] std::vector<consensus::NodeId> removed() const;

 private:
  std::deque<Change> changes_;        ///< ascending; of the committed ones only the last
  std::size_t committed_ = 0;         ///< how many of them are committed
  std::set<consensus::NodeId> ever_;  ///< members of any committed one
};

}  // namespace lockstep::cluster
