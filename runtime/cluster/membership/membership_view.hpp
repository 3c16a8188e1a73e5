// SPDX-License-Identifier: Apache-2.0
#pragma once

/// MembershipView lists the members and their replication progress for status output. It is a plain value.

#include <cstdint>
#include <optional>
#include <string_view>
#include <vector>

#include "consensus/engine.hpp"

namespace lockstep::cluster {

/// Why a follower that is behind (health/progress_monitor.hpp) is not ready.
inline constexpr std::string_view behind_problem = "the node is too far behind the leader for a prompt failover";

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

}  // namespace lockstep::cluster
