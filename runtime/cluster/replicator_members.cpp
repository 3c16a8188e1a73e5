// SPDX-License-Identifier: Apache-2.0
// Replicator: membership changes and leadership transfer.
#include <fmt/format.h>

#include <algorithm>

#include "lockstep/detail/assert.hpp"
#include "runtime/cluster/divergence/marker_files.hpp"
#include "runtime/cluster/log_entry.hpp"
#include "runtime/cluster/replicator.hpp"
#include "runtime/cluster/transport/peer_addresses.hpp"

namespace lockstep::cluster {

namespace {

/// Removal notices are ignored for this long after an append request. Spans many heartbeats.
constexpr std::uint64_t recent_append_ms = 1000;

}  // namespace

/// The engine assigns the next log index to the membership entry. The open batch is therefore sealed first, and the
/// sequencer is paused until the membership batch is sealed.
Result<std::optional<consensus::Index>> Replicator::change_members(const consensus::Membership& members) {
  const std::vector<std::byte> payload = encode(members);
  Sequencer& sequencer = parts_.sequencer;
  if (payload.size() > sequencer.max_payload_bytes())
    return fail(ErrorCode::usage,
                "cannot change the membership: the member list does not fit in a batch; raise [batches] max_bytes");
  sequencer.seal_open();
  submit_sealed();
  const consensus::Index index = sequencer.end().index + 1;
  if (!is_working() || parts_.engine.status().last_index + 1 != index || !parts_.pool.can_open(index))
    return std::nullopt;
  const auto given = parts_.engine.change_membership(now_ms_, members, update_);
  if (!given) {
    // The engine reports a disconnected learner only as lagging. Give a more specific error.
    const auto is_away = [&](const consensus::Member& member) {
      const consensus::Member* const before = consensus::find_member(parts_.engine.membership(), member.id);
      return member.role == consensus::MemberRole::voter && before != nullptr &&
             before->role != consensus::MemberRole::voter && !parts_.peers.is_connected(member.id);
    };
    const auto away = std::ranges::find_if(members, is_away);
    if (away == members.end()) return std::unexpected(given.error());
    return fail(given.error().code, fmt::format("node {} is not connected; check that it is running", away->id));
  }
  LOCKSTEP_ASSERT(*given == index, "engine log must end at the sequencer's last batch");
  sequencer.set_stamping(false);
  const bool sealed = sequencer.seal_control(RecordKind::membership, payload);
  LOCKSTEP_ASSERT(sealed, "the slab for the membership batch must still be free");
  sequencer.set_stamping(parts_.leadership.stamping.load(std::memory_order_relaxed));
  uncommitted_.push_back(sequencer.end());
  submitted_ = index;
  accept({});
  run_actions();
  return index;
}

Result<void> Replicator::transfer_leadership_to(consensus::NodeId node) {
  // Fail early, because each transfer attempt stalls clients.
  if (node != 0 && !parts_.peers.is_connected(node))
    return fail(ErrorCode::usage, fmt::format("cannot transfer leadership: node {} is not connected", node));
  auto asked = parts_.engine.transfer(now_ms_, node == 0 ? next_transfer_target() : node, update_);
  if (!asked) return asked;
  accept({});
  run_actions();
  return {};
}

/// Returns the connected, non-diverged voter with the longest log, or 0 to let the engine choose. A target may silently
/// decline, so every candidate is tried before any is repeated.
consensus::NodeId Replicator::next_transfer_target() {
  consensus::NodeId transfer_target = 0;
  for (const bool is_new_round : {false, true}) {
    if (is_new_round) transfer_targets_.clear();
    consensus::Index highest = 0;
    for (const consensus::Member& member : parts_.engine.membership()) {
      if (member.role != consensus::MemberRole::voter || transfer_targets_.contains(member.id)) continue;
      if (!parts_.peers.is_connected(member.id) || parts_.agreement.differing().contains(member.id)) continue;
      const auto progress = parts_.engine.progress(member.id);
      const consensus::Index matched = progress ? progress->match_index : 0;
      if (transfer_target == 0 || matched > highest) transfer_target = member.id, highest = matched;
    }
    if (transfer_target != 0) break;
  }
  transfer_targets_.insert(transfer_target);
  return transfer_target;
}

Result<void> Replicator::start_catch_up(consensus::NodeId learner) {
  auto asked = parts_.engine.catch_up(now_ms_, learner, update_);
  if (!asked) return asked;
  accept({});
  run_actions();
  return {};
}

/// Updates the peer set from the newest and committed memberships, and the checkpoint voters from the committed one.
void Replicator::follow_membership() {
  const consensus::Status& status = parts_.engine.status();
  if (membership_.commit(std::min(status.commit_index, parts_.sequencer.end().index))) membership_changed_ = true;
  const consensus::NodeId self = parts_.agreement.self();
  parts_.peers.set_local_state({.is_empty = parts_.sequencer.end().index == 0,
                                .hears_leader = status.leader != 0 && status.leader != self,
                                .leads = status.role == consensus::Role::leader,
                                .is_log_only = parts_.is_log_only});
  if (!membership_changed_) return;
  membership_changed_ = false;
  if (membership_.newest() == nullptr) return;  // Keep the configured peers.
  const PeerAddresses known = peer_addresses(membership_, self);
  parts_.peers.set_peers(known.peers, known.removed);
  if (membership_.committed() == nullptr) return;
  std::vector<consensus::NodeId> voters;
  for (const consensus::Member& member : membership_.committed()->membership)
    if (member.role == consensus::MemberRole::voter) voters.push_back(member.id);
  parts_.agreement.set_voters(std::move(voters));
}

/// Handles a removal notice. Ignores it while a leader is replicating to this node, because the sender may be stale.
/// The local log cannot confirm a removal: a later entry may add this node again.
void Replicator::on_removed(consensus::NodeId peer, consensus::Index index) {
  const consensus::NodeId self = parts_.agreement.self();
  const MembershipHistory::Change* const newest = membership_.newest();
  const bool was_member = newest != nullptr && (membership_.was_removed(self) ||
                                                consensus::find_member(newest->membership, self) != nullptr);
  const bool has_recent_append = last_append_ms_ != 0 && now_ms_ < last_append_ms_ + recent_append_ms;
  if (!is_working() || !was_member || has_recent_append || newest->index > index) return;
  fail_with(note_removal(parts_.disk, parts_.directory, self, index, peer));
}

}  // namespace lockstep::cluster
