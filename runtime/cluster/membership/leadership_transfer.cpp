// SPDX-License-Identifier: Apache-2.0
#include "runtime/cluster/membership/leadership_transfer.hpp"

#include <fmt/format.h>

namespace lockstep::cluster {

Result<void> LeadershipTransfer::start(std::uint64_t now_ms, consensus::NodeId node, consensus::Update& update) {
  // Reject an unreachable target now, because the leader accepts no writes while it attempts a transfer.
  if (node != 0 && !context_.peers.is_connected(node))
    return fail(ErrorCode::usage, fmt::format("cannot transfer leadership: node {} is not connected", node));
  // Send the commit index first, so that the target can free batch buffers. As leader, it will need a free buffer for
  // the first entry of its term.
  context_.engine.hint(now_ms, update);
  return context_.engine.transfer(now_ms, node == 0 ? next_target() : node, update);
}

/// Picks the next leader: the connected, non-diverged voter with the longest log. If there is none, returns 0 to let
/// Raft choose. A voter may silently decline to lead, so each is tried once before any is retried.
consensus::NodeId LeadershipTransfer::next_target() {
  consensus::NodeId target = 0;
  for (const bool is_new_round : {false, true}) {
    if (is_new_round) tried_.clear();
    consensus::Index highest = 0;
    for (const consensus::Member& member : context_.engine.membership()) {
      if (member.role != consensus::MemberRole::voter || tried_.contains(member.id)) continue;
      if (!context_.peers.is_connected(member.id) || context_.agreement.differing().contains(member.id)) continue;
      const auto progress = context_.engine.progress(member.id);
      const consensus::Index matched = progress ? progress->match_index : 0;
      if (target == 0 || matched > highest) target = member.id, highest = matched;
    }
    if (target != 0) break;
  }
  tried_.insert(target);
  return target;
}

}  // namespace lockstep::cluster
