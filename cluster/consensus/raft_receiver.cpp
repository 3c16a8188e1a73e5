// SPDX-License-Identifier: Apache-2.0
#include "cluster/consensus/raft_receiver.hpp"

#include <fmt/format.h>

#include <algorithm>
#include <tuple>
#include <utility>

namespace lockstep::consensus {

namespace {

constexpr unsigned char newest_message_version = 2;

std::string_view fault_of(const VoteRequest& request) {
  return request.term == 0 || (request.last_index == 0) != (request.last_term == 0)
             ? "invalid term or last index in vote request"
             : "";
}

std::string_view fault_of(const VoteReply& reply) {
  return reply.term == 0 ? "term is 0" : "";
}

std::string_view fault_of(const AppendRequest& request) {
  if (request.term == 0 || (request.previous_index == 0) != (request.previous_term == 0) ||
      request.previous_term > request.term)
    return "invalid term or previous index in append request";
  Term term = std::max<Term>(request.previous_term, 1);
  for (const Entry& entry : request.entries) {
    if (entry.term < term || entry.term > request.term) return "invalid entry term";
    if (entry.kind < EntryKind::batch || entry.kind > EntryKind::membership) return "invalid entry kind";
    if (entry.kind == EntryKind::membership)
      if (const auto fault = fault_of(entry.membership); !fault.empty()) return fault;
    term = entry.term;
  }
  return "";
}

std::string_view fault_of(const AppendReply& reply) {
  return reply.term == 0 ? "term is 0"
         : reply.rejected_index != 0 && reply.last_index >= reply.rejected_index
             ? "a rejection's last_index must be below its rejected_index"
             : "";
}

std::string_view fault_of(const InstallRequest& request) {
  const SnapshotMark& mark = request.snapshot.mark;
  if (request.term == 0 || mark.index == 0 || mark.term == 0 || mark.term > request.term ||
      mark.membership_index == 0 || mark.membership_index > mark.index)
    return "invalid snapshot metadata";
  return fault_of(mark.membership);
}

std::string_view fault_of(const ElectNow& request) {
  return request.term == 0 ? "term is 0" : "";
}

}  // namespace

Result<void> RaftReceiver::receive(Message& message, Update& update) {
  const NodeId peer = message.peer;
  return std::visit(
      [&](auto& body) -> Result<void> {
        std::string_view fault = fault_of(body);
        if (peer == 0 || peer == options_.id) fault = "sender id is 0 or this node's id";
        if (!fault.empty())
          return fail(ErrorCode::corrupt, fmt::format("invalid Raft message from node {}: {}", peer, fault));
        return on(peer, body, update);
      },
      message.body);
}

Result<void> RaftReceiver::start_deferred_election(Update& update) {
  if (!deferred_election_ || raft_.durable_index() < deferred_election_->request.last_index) return {};
  const DeferredElection election = *std::exchange(deferred_election_, std::nullopt);
  if (raft_.now_ms() >= election.until_ms) return {};
  return on(election.leader, election.request, update);
}

bool RaftReceiver::has_active_leader() const {
  if (raft_.leads()) return true;
  return raft_.role() == Role::follower && leader_of(raft_.state()) != 0 &&
         raft_.now_ms() - leader_contact_ms_ < raft_.state().election_timeout;
}

bool RaftReceiver::is_behind(Index last_index, Term last_term) const {
  const Index own = raft_.last_index();
  return std::tuple(last_term, last_index) < std::tuple(raft_.term_of(own), own);
}

Result<void> RaftReceiver::on(NodeId peer, const VoteRequest& request, Update& update) {
  const RaftRules& rules = options_.rules;
  const bool below_recovery_target = raft_.is_below_recovery_target(request.last_term, request.last_index);
  const bool lower_pre_vote = rules.reply_to_stale_pre_votes && request.pre_vote && request.term < raft_.term();
  const Member* const self = find_member(raft_.membership(), options_.id);
  const bool is_voter = self == nullptr || self->role == MemberRole::voter;
  if ((below_recovery_target && !raft_.needs_unanimity()) || lower_pre_vote) {
    update.messages.push_back({peer, VoteReply{raft_.term(), false, request.pre_vote}});
    return {};
  }
  if (early_election_.outranks(peer, request)) return {};

  const std::size_t earlier_messages = update.messages.size();
  if (rules.vote_before_promotion && !is_voter) {
    LOCKSTEP_TRY(vote_before_promotion(peer, request, update));
  } else {
    const bool is_storing = raft_.durable_index() < raft_.last_index();
    const bool ignores_leader =
        request.disrupt_leader || (rules.vote_while_storing && is_storing && !has_active_leader());
    raft_message message{};
    message.type = RAFT_REQUEST_VOTE;
    message.request_vote = {newest_message_version, request.term,    peer, request.last_index, request.last_term,
                            ignores_leader,         request.pre_vote};
    LOCKSTEP_TRY(raft_.deliver(peer, message, update));
  }

  for (Message& sent : std::span(update.messages).subspan(earlier_messages)) {
    auto* const reply = std::get_if<VoteReply>(&sent.body);
    if (reply == nullptr || !reply->granted) continue;

    reply->needs_unanimity = below_recovery_target && rules.unanimity_after_loss;
    early_election_.give_up();
  }
  return {};
}

/// Handles a vote request on a non-voter. libraft would always reject it, but the candidate's log may already have
/// promoted this node, so this function applies Raft's voting rules itself and uses libraft only to update the term.
/// The vote is denied if a leader sent a message within the election timeout, except in a leadership transfer.
Result<void> RaftReceiver::vote_before_promotion(NodeId peer, const VoteRequest& request, Update& update) {
  const bool wanted = (request.disrupt_leader || !has_active_leader()) && request.term >= raft_.term() &&
                      !raft_.is_installing() && !is_behind(request.last_index, request.last_term);
  if (request.pre_vote || !wanted) {
    const Term term = request.pre_vote ? request.term : raft_.term();
    update.messages.push_back({peer, VoteReply{term, wanted, request.pre_vote}});
    return {};
  }
  const std::size_t replies = update.messages.size();
  raft_message message{};
  message.type = RAFT_REQUEST_VOTE;
  message.request_vote = {newest_message_version, request.term, peer, request.last_index,
                          request.last_term,      true,         false};
  LOCKSTEP_TRY(raft_.deliver(peer, message, update));
  const NodeId voted_for = raft_voted_for(&raft_.state());
  if (raft_.role() != Role::follower || (voted_for != 0 && voted_for != peer)) return {};
  raft_.vote_for(peer, update);
  update.messages.resize(replies);
  update.messages.push_back({peer, VoteReply{raft_.term(), true, false}});
  return {};
}

Result<void> RaftReceiver::on(NodeId peer, const VoteReply& reply, Update& update) {
  if (options_.rules.votes_for_candidates_only && raft_.role() != Role::candidate) return {};
  if (!raft_.may_campaign() || (reply.pre_vote && early_election_.has_given_up())) return {};
  const bool is_held = reply.needs_unanimity || (raft_.needs_unanimity() && options_.rules.unanimity_after_loss);
  if (!reply.granted || !is_held) LOCKSTEP_TRY(deliver_vote(peer, reply, update));
  return reply.granted && raft_.role() == Role::candidate ? count_vote(peer, reply, update) : Result<void>{};
}

/// Records a granted vote. Once all voters have granted theirs, gives libraft the votes that it has not seen.
Result<void> RaftReceiver::count_vote(NodeId peer, const VoteReply& reply, Update& update) {
  const bool is_pre_vote = raft_.state().candidate_state.in_pre_vote;
  if (reply.pre_vote != is_pre_vote || (!is_pre_vote && reply.term != raft_.term())) return {};
  if (ballot_.term != raft_.term() || ballot_.is_pre_vote != is_pre_vote) ballot_ = {raft_.term(), is_pre_vote};
  ballot_.granted[peer] = reply;
  std::size_t intact_voters = raft_.needs_unanimity() ? 0 : 1;
  for (const Member& member : raft_.membership()) {
    if (member.role != MemberRole::voter || member.id == options_.id) continue;
    if (!ballot_.granted.contains(member.id)) return {};
    if (!ballot_.granted[member.id].needs_unanimity) ++intact_voters;
  }
  const Index last_index = raft_.last_index();
  const bool may_have_lost = 2 * intact_voters <= voter_count(raft_.membership());
  for (const auto& [voter, vote] : std::exchange(ballot_.granted, {}))
    if (raft_.role() == Role::candidate && raft_.term() == ballot_.term)
      LOCKSTEP_TRY(deliver_vote(voter, vote, update));
  if (raft_.leads() && may_have_lost) note_resumed(last_index);
  return {};
}

Result<void> RaftReceiver::deliver_vote(NodeId peer, const VoteReply& reply, Update& update) {
  raft_message message{};
  message.type = RAFT_REQUEST_VOTE_RESULT;
  message.request_vote_result = {newest_message_version, reply.term, reply.granted, reply.pre_vote, 0, 0};
  return raft_.deliver(peer, message, update);
}

Result<void> RaftReceiver::on(NodeId peer, AppendRequest& request, Update& update) {
  if (request.term < raft_.term()) {
    // Reject the old-term request here, because libraft's rejection would contain an uninitialised last index.
    const Index rejected = std::max<Index>(request.previous_index, 1);
    update.messages.push_back({peer, AppendReply{raft_.term(), rejected, rejected - 1}});
    return {};
  }
  if (request.term == raft_.term() && raft_.leads()) return raft_.stop("detected two leaders in one term");

  leader_contact_ms_ = raft_.now_ms();
  if (options_.rules.anchor_at_snapshot) anchor_at_snapshot(request);
  ack_committed_prefix(peer, request, update);

  Index previous_index = request.previous_index;
  Term previous_term = request.previous_term;
  std::span<const Entry> rest = request.entries;
  do {
    std::size_t count = rest.size();
    if (options_.rules.membership_first && count > 1) {
      const auto next = std::find_if(rest.begin() + 1, rest.end(),
                                     [](const Entry& entry) { return entry.kind == EntryKind::membership; });
      count = static_cast<std::size_t>(next - rest.begin());
    }

    if (!rest.empty() && rest.front().kind == EntryKind::membership)
      LOCKSTEP_TRY(settle_earlier_change(previous_index, previous_term, update));
    LOCKSTEP_TRY(deliver_entries(peer, request, previous_index, previous_term, rest.first(count), update));
    if (count == rest.size()) break;

    previous_index += count;
    previous_term = rest[count - 1].term;
    rest = rest.subspan(count);
    // Stop if these entries were not appended, because the rest of the request would be rejected too.
  } while (raft_.term_of(previous_index) == previous_term);
  return {};
}

Result<void> RaftReceiver::settle_earlier_change(Index previous_index, Term previous_term, Update& update) {
  const Index earlier = raft_.uncommitted_membership_index();
  if (!options_.rules.settle_earlier_change || raft_.is_installing() || earlier == 0 || earlier > previous_index)
    return {};
  if (raft_.term_of(previous_index) != previous_term || !raft_.log().holds(earlier)) return {};
  return raft_.commit_membership(earlier, update);
}

/// If `request` is a heartbeat that will be rejected because the local log is too short, first acknowledges the entries
/// that are both committed and durable here. The leader thus still learns this node's progress. This is safe because
/// Raft guarantees that the leader has all committed entries.
void RaftReceiver::ack_committed_prefix(NodeId peer, const AppendRequest& request, Update& update) {
  const Index known = std::min<Index>(raft_.commit_index(), raft_.durable_index());
  if (!options_.rules.ack_before_rejection || raft_.is_installing() || known == 0) return;
  if (!request.entries.empty() || request.previous_index <= raft_.last_index()) return;
  update.messages.push_back({peer, AppendReply{request.term, 0, known}});
}

Result<void> RaftReceiver::deliver_entries(NodeId peer, const AppendRequest& request, Index previous_index,
                                           Term previous_term, std::span<const Entry> entries, Update& update) {
  RaftEntries received(entries);
  raft_message message{};
  message.type = RAFT_APPEND_ENTRIES;
  message.append_entries = {
      0, request.term, previous_index, previous_term, request.commit_index, received.data(), received.size()};
  received.release_contents();  // libraft takes ownership even on failure.
  return raft_.deliver(peer, message, update);
}

/// Removes from `request` the entries that the local snapshot covers. They are committed, so they match the leader's
/// log.
void RaftReceiver::anchor_at_snapshot(AppendRequest& request) const {
  const Index snapshot = raft_.state().trail.snapshot.index;
  if (raft_.is_installing() || raft_.state().trail.offset == 0) return;
  if (request.previous_index > raft_.state().trail.offset || request.previous_index >= snapshot) return;
  const auto known =
      static_cast<std::ptrdiff_t>(std::min<std::uint64_t>(request.entries.size(), snapshot - request.previous_index));
  request.entries.erase(request.entries.begin(), request.entries.begin() + known);
  request.previous_index = snapshot;
  request.previous_term = raft_.state().trail.snapshot.term;
}

Result<void> RaftReceiver::on(NodeId peer, const AppendReply& reply, Update& update) {
  LOCKSTEP_TRY(deliver_reply(peer, reply, update));
  if (!options_.rules.rejections_of_newer_snapshots || reply.rejected_index == 0) return {};

  const Index sent = raft_.snapshot_sent_to(peer);
  if (sent == 0) return {};
  // The peer rejected an append, and its log may still end before the snapshot that was sent to it. If so, the snapshot
  // never arrived. Give libraft a rejection at the snapshot's index, so that it resends without waiting for a timeout.
  if (reply.rejected_index <= sent || reply.last_index >= sent) return {};
  return deliver_reply(peer, {reply.term, sent, reply.last_index}, update);
}

/// Returns true if, for two election timeouts, `peer` has kept rejecting entries that it acknowledged earlier. A single
/// rejection may just be a delayed message.
bool RaftReceiver::has_lost_entries(NodeId peer, const AppendReply& reply, Index matched) {
  if (reply.last_index >= matched && !rejects_since_ms_.empty()) rejects_since_ms_.erase(peer);
  if (reply.rejected_index == 0 || reply.rejected_index > matched) return false;
  const std::uint64_t since_ms = rejects_since_ms_.emplace(peer, raft_.now_ms()).first->second;
  return options_.rules.step_down_on_lost_entries &&
         raft_.now_ms() - since_ms >= 2 * std::uint64_t{raft_.state().election_timeout};
}

[[gnu::flatten]] Result<void> RaftReceiver::deliver_reply(NodeId peer, const AppendReply& reply, Update& update) {
  Term term = reply.term;
  const std::optional<Index> before = raft_.match_index(peer);
  if (raft_.leads() && before && term == raft_.term()) {
    // If the peer lost entries, pass libraft a higher term. The leader then steps down and forgets all match indexes.
    if (has_lost_entries(peer, reply, *before))
      ++term;
    else if (options_.rules.drop_stale_rejections && reply.rejected_index != 0 && reply.rejected_index <= *before)
      return {};
  }
  raft_message message{};
  message.type = RAFT_APPEND_ENTRIES_RESULT;
  message.append_entries_result = {newest_message_version, term, reply.rejected_index, reply.last_index, 0, 0};
  const Index committed = raft_.commit_index();
  LOCKSTEP_TRY(raft_.deliver(peer, message, update));
  // If a slow peer has just stored the last entry, and that entry is already committed, send the commit index now.
  // Otherwise the peer could not apply the entry until the next heartbeat.
  const Index last_index = raft_.log().last_index();
  const bool is_late = last_index <= committed && raft_.leads() && before && *before < last_index &&
                       raft_.match_index(peer) == last_index;
  if (is_late) raft_.send_commit_index(peer, update);
  return {};
}

Result<void> RaftReceiver::on(NodeId peer, InstallRequest& request, Update& update) {
  if (request.term < raft_.term()) {
    update.messages.push_back({peer, AppendReply{raft_.term(), 0, 0}});
    return {};
  }
  if (request.term == raft_.term() && raft_.leads()) return raft_.stop("detected two leaders in one term");
  leader_contact_ms_ = raft_.now_ms();
  return raft_.deliver_snapshot(peer, std::move(request), update);
}

[[gnu::noinline]] Result<void> RaftReceiver::on(NodeId peer, const ElectNow& request, Update& update) {
  if (!raft_.may_campaign() || raft_.is_recovering()) return {};
  if (options_.rules.campaign_once_durable && raft_.durable_index() < request.last_index) {
    // Postpone the election until the local log is durable. Give up after an election timeout, because the leader then
    // abandons the leadership transfer.
    deferred_election_ = {peer, request, raft_.now_ms() + raft_.state().election_timeout};
    return {};
  }
  raft_message message{};
  message.type = RAFT_TIMEOUT_NOW;
  message.timeout_now = {0, request.term, request.last_index, request.last_term};
  return raft_.deliver(peer, message, update);
}

}  // namespace lockstep::consensus
