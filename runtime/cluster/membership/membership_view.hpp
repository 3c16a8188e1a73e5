// SPDX-License-Identifier: Apache-2.0
#pragma once

/// MembershipView: the members as a node knows them, and how far each has the log as the leader knows it: what an
/// operator is shown. A value; any thread.

#include <cstdint>
#include <optional>
#include <vector>

#include "consensus/engine.hpp"

namespace lockstep::cluster {

struct MemberView {
  consensus::Member member;
  /// Nothing of this node itself, and where this node does not lead.
  std::optional<consensus::PeerProgress> progress;
  bool is_connected = false;  ///< with this node; this node itself is not
  /// The checkpoint at which its state was last found to be another than the majority's; 0: it is not known to differ.
  std::uint64_t differs_at = 0;
};

/// In the order of the newest membership of the log, committed or not.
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
