// SPDX-License-Identifier: Apache-2.0
#pragma once

/// MembershipHistory tracks the newest membership, the committed membership and former members. It is loaded from the
/// stored log and updated on every append. Truncated entries are dropped.
///
/// No clock or I/O. Single-threaded.

#include <cstddef>
#include <cstdint>
#include <deque>
#include <optional>
#include <set>
#include <span>
#include <string_view>
#include <vector>

#include "cluster/consensus/engine.hpp"
#include "cluster/transport/peer_mesh.hpp"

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

/// Why a follower that is behind (health/progress_monitor.hpp) is not ready.
inline constexpr std::string_view behind_problem = "the node is too far behind the leader for a prompt failover";

/// MembershipView lists the members and their replication progress for status output. It is a plain value.
struct MemberView {
  consensus::Member member;
  /// The member's replication progress. Only the leader has it, and only for its peers.
  std::optional<consensus::PeerProgress> progress;
  bool is_connected = false;  ///< This node has a connection to the member. False for this node itself.
  /// The last batch at which the member's state differed from the majority's, or 0.
  std::uint64_t differs_at = 0;
};

/// All members, in the order of the newest membership entry in the log.
using MembershipView = std::vector<MemberView>;

template <class IsConnected>
[[nodiscard]] MembershipView view_of(const consensus::Engine& engine, const IsConnected& is_connected) {
  MembershipView view;
  const bool leads = engine.status().role == consensus::Role::leader;
  for (const consensus::Member& member : engine.membership()) {
    const bool is_self = leads && member.id == engine.status().leader;
    view.push_back({member, leads && !is_self ? engine.progress(member.id) : std::nullopt, is_connected(member.id)});
  }
  return view;
}

/// Derives a member's peers from the memberships in its log. Thread-safe.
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
