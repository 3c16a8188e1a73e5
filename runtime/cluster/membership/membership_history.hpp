// SPDX-License-Identifier: Apache-2.0
#pragma once

/// MembershipHistory tracks the newest membership, the committed membership and former members. It is loaded from the
/// stored log and updated on every append. Truncated entries are dropped.
///
/// No clock or I/O. Single-threaded.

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

  /// Records that `entries` replaced the log from `first_index`. Returns true if a membership was added or dropped.
  bool append(consensus::Index first_index, std::span<const consensus::Entry> entries);
  /// Advances the commit index. Returns true if a membership became committed.
  bool commit(consensus::Index index);

  /// Returns the last membership in the log, committed or not, or null.
  [[nodiscard]] const Change* newest() const { return changes_.empty() ? nullptr : &changes_.back(); }
  /// Returns the last committed membership, or null.
  [[nodiscard]] const Change* committed() const { return committed_ == 0 ? nullptr : &changes_[committed_ - 1]; }
  /// Returns true if `node` was in an earlier committed membership but is not in the current one. A node that
  /// leaves its cluster behind, as a restored backup does, has not removed the other members: they may still be
  /// running.
  [[nodiscard]] bool was_removed(consensus::NodeId node) const;
  /// Returns all nodes for which was_removed() is true.
  [[nodiscard]] std::vector<consensus::NodeId> removed() const;

 private:
  void remember(const consensus::Membership& membership);

  std::deque<Change> changes_;                    ///< The last committed change, then uncommitted ones.
  std::size_t committed_ = 0;                     ///< Number of committed elements in changes_.
  std::set<consensus::NodeId> all_time_members_;  ///< Every node that a committed membership has ever listed.
  std::size_t remembered_size_ = 0;               ///< Size of the membership last passed to remember().
};

}  // namespace lockstep::cluster
