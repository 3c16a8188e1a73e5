// SPDX-License-Identifier: Apache-2.0
#include "cluster/membership/peer_roster.hpp"

#include <algorithm>
#include <utility>
#include <vector>

#include "base/log.hpp"
#include "cluster/membership/membership_history.hpp"
#include "cluster/recovery/member_state.hpp"

namespace lockstep::cluster {

namespace {

/// A leader counts as active for this long after its last append request. Meanwhile, this node accepts connections only
/// from known members, and ignores reports that it was removed from the cluster.
constexpr std::uint64_t recent_append_ms = 1000;
constexpr std::uint64_t address_check_interval_ms = 250;

}  // namespace

PeerRoster::PeerRoster(Context& context, const consensus::StoredState& stored)
    : context_(context), membership_(stored) {
  // Set the state sent in handshakes now, because a peer may connect before the first update().
  context_.peers.set_local_state(
      {.is_empty = context_.sequencer.end().index == 0, .is_log_only = context_.is_log_only});
}

bool PeerRoster::has_recent_append() const {
  return last_append_ms_ != 0 && context_.state.now_ms() < last_append_ms_ + recent_append_ms;
}

void PeerRoster::update() {
  const consensus::Status& status = context_.engine.status();
  if (membership_.commit(std::min(status.commit_index, context_.sequencer.end().index))) membership_changed_ = true;
  const consensus::NodeId self = context_.self;
  // `status.leader` alone does not show that there is a leader: on a non-voter, it stays set after the leader has gone.
  // So also require recent traffic. A node that believes it has a leader rejects connections from unknown nodes, and
  // would thus never hear from a new leader that its log does not list yet.
  const bool follows_leader = status.leader != 0 && context_.peers.is_connected(status.leader) && has_recent_append();
  context_.peers.set_local_state({.is_empty = context_.sequencer.end().index == 0,
                                  .has_leader_contact = follows_leader,
                                  .leads = status.role == consensus::Role::leader,
                                  .is_log_only = context_.is_log_only,
                                  .leader = status.leader});
  if (!membership_changed_) return;
  membership_changed_ = false;
  if (membership_.newest() == nullptr) return;  // The log has no membership yet, so keep the configured peers.
  const PeerAddresses known = peer_addresses(membership_, self);
  context_.peers.set_peers(known.peers, known.removed);
  if (membership_.committed() == nullptr) return;
  std::vector<consensus::NodeId> voters;
  for (const consensus::Member& member : membership_.committed()->membership)
    if (member.role == consensus::MemberRole::voter) voters.push_back(member.id);
  context_.agreement.set_voters(std::move(voters));
}

void PeerRoster::record_addresses(MembershipLog& membership_log) {
  if (context_.state.now_ms() < next_address_check_ms_) return;
  next_address_check_ms_ = context_.state.now_ms() + address_check_interval_ms;
  const consensus::Membership before = context_.engine.membership();
  const consensus::Membership after = with_advertised_addresses(before, context_.peers);
  if (after == before) return;
  const auto index = membership_log.change_members(after, /*ordered_by=*/{});
  if (!index || !*index) return;  // The next check retries.
  for (std::size_t i = 0; i < after.size(); ++i)
    if (after[i] != before[i])
      log(LogLevel::info, "cluster", "node {} moved from {} to {}", after[i].id, before[i].address, after[i].address);
}

/// Stops this node when a peer reports its removal from the cluster. The report may be stale, because the node may have
/// been added again. It is therefore ignored if a leader is replicating to this node or the log has a newer membership.
void PeerRoster::on_removed(consensus::NodeId peer, consensus::Index index) {
  const consensus::NodeId self = context_.self;
  const MembershipHistory::Change* const newest = membership_.newest();
  const bool was_member = newest != nullptr && (membership_.was_removed(self) ||
                                                consensus::find_member(newest->membership, self) != nullptr);
  if (!context_.state.is_working() || !was_member || has_recent_append() || newest->index > index) return;
  // A report from another history is false. This node knows better if it has committed that batch, or still leads.
  const bool knows_better =
      context_.pool.committed().read() >= index || context_.engine.status().role == consensus::Role::leader;
  if (knows_better && !membership_.was_removed(self)) return;
  context_.state.fail_with(note_removal(context_.disk, context_.directory, self, index, peer));
}

}  // namespace lockstep::cluster
