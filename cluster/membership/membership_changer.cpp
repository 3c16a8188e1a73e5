// SPDX-License-Identifier: Apache-2.0
#include "cluster/membership/membership_changer.hpp"

#include <fmt/format.h>

#include <algorithm>
#include <utility>

#include "base/text.hpp"
#include "runtime/io/sockets.hpp"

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
      if (target == 0 || matched > highest) {
        target = member.id;
        highest = matched;
      }
    }
    if (target != 0) break;
  }
  tried_.insert(target);
  return target;
}

namespace {

using consensus::CatchUp;
using consensus::Member;
using consensus::MemberRole;
using consensus::Membership;
using consensus::Role;
using Outcome = MembershipReply::Outcome;
using Kind = MembershipRequest::Kind;

std::unexpected<Error> reject(std::string message) {
  return fail(ErrorCode::usage, std::move(message));
}

Result<Membership> plan_add(Membership members, const MembershipRequest& request) {
  if (request.node == 0 || request.node > 63) return reject("node ID must be from 1 to 63");
  LOCKSTEP_TRY(parse_member_address(request.address));
  if (const Member* const known = consensus::find_member(members, request.node); known != nullptr) {
    if (known->address == request.address) return members;
    return reject(
        fmt::format("node {} is already a member, at {}; remove it first or use another ID; to move it, restart it "
                    "with the new address in [cluster] members",
                    request.node, known->address));
  }
  members.push_back({request.node, request.address, MemberRole::learner});
  if (const auto fault = consensus::fault_of(members); !fault.empty())
    return reject(fmt::format("cannot add node {} at {}: {}", request.node, request.address, fault));
  return members;
}

Result<Membership> plan_promote(Membership members, const MembershipRequest& request) {
  const auto found = std::ranges::find(members, request.node, &Member::id);
  if (found == members.end())
    return reject(fmt::format("node {} is not a member; add it first, with its peer address", request.node));
  found->role = MemberRole::voter;
  return members;
}

Result<Membership> plan_remove(Membership members, const MembershipRequest& request) {
  const auto found = std::ranges::find(members, request.node, &Member::id);
  if (found == members.end()) return members;
  const bool was_voter = found->role == MemberRole::voter;
  members.erase(found);
  const std::size_t left = consensus::voter_count(members);
  if (left == 0) return reject(fmt::format("cannot remove node {}: it is the only voter", request.node));
  if (was_voter && left < 3 && !request.below_three)
    return reject(
        fmt::format("only {} would remain, so losing one would make the cluster unavailable; add another member "
                    "first, or pass --force-below-three",
                    pluralize(left, "voter")));
  return members;
}

}  // namespace

Result<Membership> plan_change(const Membership& members, const MembershipRequest& request) {
  switch (request.kind) {
    case Kind::add:
      return plan_add(members, request);
    case Kind::promote:
      return plan_promote(members, request);
    case Kind::remove:
      return plan_remove(members, request);
    case Kind::transfer:
      break;
  }
  return members;
}

Result<std::uint64_t> MembershipChanger::post(MembershipRequest request) {
  const std::lock_guard lock(mutex_);
  if (reply_.outcome == Outcome::waiting)
    return fail(ErrorCode::busy, "another membership change is in progress; retry when it finishes");
  posted_ = std::move(request);
  reply_ = {};
  return ++request_id_;
}

std::uint64_t MembershipChanger::last() const {
  const std::lock_guard lock(mutex_);
  return request_id_;
}

std::optional<MembershipReply> MembershipChanger::reply(std::uint64_t request_id) const {
  const std::lock_guard lock(mutex_);
  if (request_id != request_id_) return std::nullopt;
  return reply_;
}

void MembershipChanger::complete(Outcome outcome, std::string message) {
  stage_ = Stage::idle;
  const std::lock_guard lock(mutex_);
  reply_.outcome = outcome;
  reply_.message = std::move(message);
  reply_.index = index_;
}

void MembershipChanger::work(std::uint64_t now_ms, const consensus::Engine& engine, MembershipLog& log) {
  now_ms_ = now_ms;
  catch_up_learners(engine, log);
  if (stage_ == Stage::idle) {
    const std::lock_guard lock(mutex_);
    if (!posted_) return;
    request_ = *std::exchange(posted_, std::nullopt);
    stage_ = Stage::trying;
    since_ms_ = now_ms;
    index_ = 0;
    leadership_transfers_ = 0;
  }
  if (stage_ == Stage::trying) try_request(engine, log);
  if (stage_ == Stage::committing) watch_commit(engine.status());
  if (stage_ == Stage::transferring) watch_transfer(engine.status());
}

void MembershipChanger::try_request(const consensus::Engine& engine, MembershipLog& log) {
  const consensus::Status& status = engine.status();
  if (status.role != Role::leader) {
    {
      const std::lock_guard lock(mutex_);
      reply_.leader = status.leader;
    }
    const Member* const leader = consensus::find_member(engine.membership(), status.leader);
    return complete(
        Outcome::not_leader,
        leader == nullptr
            ? fmt::format("node {} is not the leader, and no leader is known; retry", self_)
            : fmt::format(
                  "node {} is not the leader; send the request to the admin address of node {} (peer address {})",
                  self_, leader->id, leader->address));
  }

  term_ = status.term;
  if (request_.kind == Kind::transfer) return try_transfer(engine, log, request_.node);

  const auto members = plan_change(engine.membership(), request_);
  if (!members) return complete(Outcome::rejected, members.error().message);
  is_no_op_ = *members == engine.membership();
  if (is_no_op_) {  // The log already has this membership. Wait for it to commit.
    index_ = status.last_index;
    stage_ = Stage::committing;
    since_ms_ = now_ms_;
    return;
  }

  if (request_.kind == Kind::remove && request_.node == self_) return try_transfer(engine, log, 0);
  const auto made = log.change_members(*members, request_.ordered_by);
  if (made && *made) {
    index_ = **made;
    stage_ = Stage::committing;
    since_ms_ = now_ms_;
    return;
  }

  const bool is_final = !made && made.error().code != ErrorCode::busy;
  if (!is_final && !has_waited(options_.retry_timeout_ms)) return;
  complete(Outcome::rejected,
           made ? "cannot append the membership change: all batch buffers are in use; retry" : made.error().message);
}

void MembershipChanger::try_transfer(const consensus::Engine& engine, MembershipLog& log, consensus::NodeId to) {
  if (to == self_) return complete(Outcome::done, "this node is already the leader");
  if (to != 0 && !consensus::is_voter(engine.membership(), to))
    return complete(Outcome::rejected, fmt::format("cannot transfer leadership: node {} is not a voter", to));
  const auto asked = log.transfer_leadership_to(to);
  if (asked) {
    stage_ = Stage::transferring;
    since_ms_ = now_ms_;
    ++leadership_transfers_;
  } else if (asked.error().code != ErrorCode::busy || has_waited(options_.retry_timeout_ms)) {
    complete(Outcome::rejected, asked.error().message);
  }
}

void MembershipChanger::watch_commit(const consensus::Status& status) {
  // Wait until the entry is applied, so that the leader can accept the next change immediately.
  if (status.applied_index >= index_ && status.term == term_)
    return complete(Outcome::done, is_no_op_ ? "no change needed" : fmt::format("committed as batch {}", index_));
  if (status.term != term_ || status.role != Role::leader)
    return complete(Outcome::unknown,
                    "leadership was lost before the change was committed, so its outcome is unknown; check 'cluster "
                    "status' and retry on the new leader");
  if (has_waited(options_.commit_timeout_ms))
    complete(
        Outcome::unknown,
        "the change is not committed yet because no quorum is reachable; it may still commit, check 'cluster status'");
}

void MembershipChanger::watch_transfer(const consensus::Status& status) {
  const bool to_remove = request_.kind == Kind::remove;
  if (status.role != Role::leader) {
    if (status.leader == 0 && !has_waited(options_.retry_timeout_ms)) return;
    if (!to_remove)
      return complete(status.leader != 0 && (request_.node == 0 || status.leader == request_.node) ? Outcome::done
                                                                                                   : Outcome::unknown,
                      status.leader == 0 ? "this node stepped down, but no new leader is known yet"
                                         : fmt::format("node {} is the leader", status.leader));

    {
      const std::lock_guard lock(mutex_);
      reply_.leader = status.leader;
    }
    return complete(Outcome::not_leader,
                    fmt::format("node {} transferred leadership; send the request to node {}", self_, status.leader));
  }

  if (status.term == term_ && status.transferring_to != 0) return;
  // The transfer failed, so try again. An attempt expires after one election timeout, which may be too short for a slow
  // disk to persist a vote.
  if (leadership_transfers_ < options_.leadership_transfers) {
    stage_ = Stage::trying;
    return;
  }
  complete(Outcome::rejected,
           fmt::format(
               "leadership transfer failed after {} attempts; check that the target voter is running and has caught up",
               leadership_transfers_));
}

void MembershipChanger::catch_up_learners(const consensus::Engine& engine, MembershipLog& log) {
  const consensus::Status& status = engine.status();
  // Catching up a learner blocks membership changes, so do not start while a change is pending.
  if (stage_ != Stage::idle || now_ms_ < next_catch_up_ms_ || status.role != Role::leader || !status.settled) return;
  next_catch_up_ms_ = now_ms_ + options_.catch_up_interval_ms;
  const auto progress_of = [&](const Member& member) {
    return member.role == MemberRole::learner ? engine.progress(member.id) : std::nullopt;
  };
  const Membership& members = engine.membership();
  for (const Member& member : members)
    if (const auto progress = progress_of(member); progress && progress->catch_up == CatchUp::running) return;
  for (const Member& member : members) {
    const auto progress = progress_of(member);
    // Skip up-to-date learners: the engine would never report their catch-up as finished.
    if (!progress || progress->catch_up == CatchUp::finished || progress->match_index == status.last_index) continue;
    if (log.start_catch_up(member.id)) return;
  }
}

}  // namespace lockstep::cluster
