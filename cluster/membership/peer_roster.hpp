// SPDX-License-Identifier: Apache-2.0
#pragma once

/// PeerRoster follows the memberships in the log to decide which peers to connect to and whose state hashes count
/// toward a majority. It also stops the replicator when a peer reports that this node was removed. Runs on the
/// replicator's thread.

#include <cstdint>

#include "cluster/context.hpp"
#include "cluster/membership/membership_changer.hpp"
#include "cluster/membership/membership_history.hpp"

namespace lockstep::cluster {

class PeerRoster {
 public:
  PeerRoster(Context& context, const consensus::StoredState& stored);

  /// Records the memberships that `append` adds or truncates.
  void note_entries(const consensus::Append& append) {
    if (membership_.append(append.first_index, append.entries)) membership_changed_ = true;
  }
  /// Returns the index of the last membership in the log, or 0.
  [[nodiscard]] consensus::Index newest_index() const {
    return membership_.newest() != nullptr ? membership_.newest()->index : 0;
  }
  void note_append_request() { last_append_ms_ = context_.state.now_ms(); }
  /// Applies membership changes to the peer connections. Once a change commits, also updates the set of voters used to
  /// compare state hashes.
  void update();
  /// On the leader, appends a membership entry if a member advertises an address other than the one in the log.
  void record_addresses(MembershipLog& membership_log);

  void on_removed(consensus::NodeId peer, consensus::Index index);

 private:
  [[nodiscard]] bool has_recent_append() const;

  Context& context_;
  MembershipHistory membership_;
  bool membership_changed_ = true;  ///< The peer and voter sets need updating.
  std::uint64_t next_address_check_ms_ = 0;
  std::uint64_t last_append_ms_ = 0;  ///< Time of the last append request from a leader, or 0.
};

}  // namespace lockstep::cluster
