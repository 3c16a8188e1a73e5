// SPDX-License-Identifier: Apache-2.0
// How a Replicator changes the members, and follows who they are.
#include <fmt/format.h>

#include <algorithm>

#include "base/assert.hpp"
#include "runtime/cluster/divergence/evidence.hpp"
#include "runtime/cluster/log_entry.hpp"
#include "runtime/cluster/replicator.hpp"
#include "runtime/cluster/transport/peer_addresses.hpp"

namespace lockstep::cluster {

namespace {

/// A member hears of its leader many times in as long as that.
constexpr std::uint64_t sent_log_for_ms = 1000;

}  // namespace

/// The engine gives the entry the next index of its log, and so the batch has to be the next one: what has been stamped
/// goes before it, and nothing is stamped until it is sealed.
Result<std::optional<consensus::Index>> Replicator::change_members(const consensus::Membership& members) {
  const std::vector<std::byte> payload = encode(members);
  Sequencer& sequencer = parts_.sequencer;
  if (payload.size() > sequencer.max_payload_bytes())
    return fail(ErrorCode::usage, "change the members: they do not fit a batch; raise [batches] max_bytes");
  sequencer.seal_open();
  submit_sealed();
  const consensus::Index index = sequencer.end().index + 1;
  if (!is_working() || parts_.engine.status().last_index + 1 != index || !parts_.pool.can_open(index))
    return std::nullopt;
  const auto given = parts_.engine.change_membership(now_ms_, members, update_);
  if (!given) {
    // A learner that is not there is no more than "not caught up" to the engine.
    const auto is_away = [&](const consensus::Member& member) {
      const consensus::Member* const before = consensus::find_member(parts_.engine.membership(), member.id);
      return member.role == consensus::MemberRole::voter && before != nullptr &&
             before->role != consensus::MemberRole::voter && !parts_.peers.is_connected(member.id);
    };
    const auto away = std::ranges::find_if(members, is_away);
    if (away == members.end()) return std::unexpected(given.error());
    return fail(given.error().code, fmt::format("node {} is not connected; is it running?", away->id));
  }
  LOCKSTEP_ASSERT(*given == index, "the engine's log and the sequencer's end differ");
  sequencer.set_stamping(false);
  const bool sealed = sequencer.seal_control(RecordKind::membership, payload);
  LOCKSTEP_ASSERT(sealed, "a slab that was free is not");
  sequencer.set_stamping(parts_.leadership.stamping.load(std::memory_order_relaxed));
  uncommitted_.push_back(sequencer.end());
  submitted_ = index;
  accept({});
  run_actions();
  return index;
}

Result<void> Replicator::transfer_leadership_to(consensus::NodeId node) {
  // Clients would wait in vain, again and again.
  if (node != 0 && !parts_.peers.is_connected(node))
    return fail(ErrorCode::usage, fmt::format("node {} cannot take over: it is not connected", node));
  auto asked = parts_.engine.transfer(now_ms_, node == 0 ? next_transfer_target() : node, update_);
  if (!asked) return asked;
  accept({});
  run_actions();
  return {};
}

/// Of the voters who can be asked and are not known to differ, the one with most of the log. One that was asked and
/// does not lead may be unable to, and say nothing of it: all others come before it is asked again. 0: the engine
/// chooses.
consensus::NodeId Replicator::next_transfer_target() {
  consensus::NodeId transfer_target = 0;
  for (const bool is_new_round : {false, true}) {
    if (is_new_round) transfer_targets_.clear();
    consensus::Index most = 0;
    for (const consensus::Member& member : parts_.engine.membership()) {
      if (member.role != consensus::MemberRole::voter || transfer_targets_.contains(member.id)) continue;
      if (!parts_.peers.is_connected(member.id) || parts_.agreement.differing().contains(member.id)) continue;
      const auto progress = parts_.engine.progress(member.id);
      const consensus::Index matched = progress ? progress->match_index : 0;
      if (transfer_target == 0 || matched > most) transfer_target = member.id, most = matched;
    }
    if (transfer_target != 0) break;
  }
  transfer_targets_.insert(transfer_target);
  return transfer_target;
}

Result<void> Replicator::bring_up(consensus::NodeId learner) {
  auto asked = parts_.engine.catch_up(now_ms_, learner, update_);
  if (!asked) return asked;
  accept({});
  run_actions();
  return {};
}

/// Connections are for the members of the log, and of what is committed if the newest is not; whose roots count is a
/// matter of what is committed.
void Replicator::follow_membership() {
  const consensus::Status& status = parts_.engine.status();
  if (membership_.commit(std::min(status.commit_index, parts_.sequencer.end().index))) membership_moved_ = true;
  const consensus::NodeId self = parts_.agreement.self();
  parts_.peers.say_state({.is_empty = parts_.sequencer.end().index == 0,
                          .hears_leader = status.leader != 0 && status.leader != self,
                          .leads = status.role == consensus::Role::leader,
                          .is_log_only = parts_.is_log_only});
  if (!membership_moved_) return;
  membership_moved_ = false;
  if (membership_.newest() == nullptr) return;  // the configuration's, until the log says who they are
  const PeerAddresses known = peer_addresses(membership_, self);
  parts_.peers.set_peers(known.peers, known.removed);
  if (membership_.committed() == nullptr) return;
  std::vector<consensus::NodeId> voters;
  for (const consensus::Member& member : membership_.committed()->membership)
    if (member.role == consensus::MemberRole::voter) voters.push_back(member.id);
  parts_.agreement.set_voters(std::move(voters));
}

/// Only members are sent the log: who is knows better than a peer who is behind. This node's own log is no proof: it
/// may have been removed, and added again further on.
void Replicator::on_removed(consensus::NodeId peer, consensus::Index index) {
  const consensus::NodeId self = parts_.agreement.self();
  const MembershipHistory::Change* const newest = membership_.newest();
  const bool was_member = newest != nullptr && (membership_.was_removed(self) ||
                                                consensus::find_member(newest->membership, self) != nullptr);
  const bool is_sent_log = sent_log_ms_ != 0 && now_ms_ < sent_log_ms_ + sent_log_for_ms;
  if (!is_working() || !was_member || is_sent_log || newest->index > index) return;
  fail_with(note_removal(parts_.disk, parts_.directory, self, index, peer));
}

}  // namespace lockstep::cluster
