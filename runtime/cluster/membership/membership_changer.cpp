// SPDX-License-Identifier: Apache-2.0
#include "runtime/cluster/membership/membership_changer.hpp"

#include <fmt/format.h>

#include <algorithm>
#include <utility>

#include "runtime/io/endpoint.hpp"

namespace lockstep::cluster {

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
  if (request.node == 0 || request.node > 63) return reject("a member's number is from 1 to 63");
  LOCKSTEP_TRY(parse_endpoint(request.address));
  if (const Member* const known = consensus::find_member(members, request.node); known != nullptr) {
    if (known->address == request.address) return members;
    return reject(fmt::format("node {} is a member already, at {}; remove it first, or take another number",
                              request.node, known->address));
  }
  members.push_back({request.node, request.address, MemberRole::learner});
  if (const auto fault = consensus::fault_of(members); !fault.empty())
    return reject(fmt::format("node {} at {} cannot be added: {}", request.node, request.address, fault));
  return members;
}

Result<Membership> plan_promote(Membership members, const MembershipRequest& request) {
  const auto found = std::ranges::find(members, request.node, &Member::id);
  if (found == members.end())
    return reject(
        fmt::format("node {} is no member; add it first, and promote it when it has caught up", request.node));
  found->role = MemberRole::voter;
  return members;
}

Result<Membership> plan_remove(Membership members, const MembershipRequest& request) {
  const auto found = std::ranges::find(members, request.node, &Member::id);
  if (found == members.end()) return members;
  const bool was_voter = found->role == MemberRole::voter;
  members.erase(found);
  const std::size_t left = consensus::voter_count(members);
  if (was_voter && left < 2) return reject("a cluster does not go back to one voter");
  if (was_voter && left < 3 && !request.below_three)
    return reject(
        fmt::format("{} voters would be left, and then one that dies stops the others; add another member "
                    "first, or say --force-below-three",
                    left));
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
    return fail(ErrorCode::busy, "another change is under way; ask again when it is over");
  posted_ = std::move(request);
  reply_ = {};
  return ++wish_;
}

std::uint64_t MembershipChanger::last() const {
  const std::lock_guard lock(mutex_);
  return wish_;
}

std::optional<MembershipReply> MembershipChanger::reply(std::uint64_t wish) const {
  const std::lock_guard lock(mutex_);
  if (wish != wish_) return std::nullopt;
  return reply_;
}

void MembershipChanger::settle(Outcome outcome, std::string message) {
  stage_ = Stage::idle;
  const std::lock_guard lock(mutex_);
  reply_.outcome = outcome;
  reply_.message = std::move(message);
  reply_.index = index_;
}

void MembershipChanger::work(std::uint64_t now_ms, const consensus::Engine& engine, MembershipLog& log) {
  now_ms_ = now_ms;
  bring_up_learners(engine, log);
  if (stage_ == Stage::idle) {
    const std::lock_guard lock(mutex_);
    if (!posted_) return;
    request_ = *std::exchange(posted_, std::nullopt);
    stage_ = Stage::trying;
    since_ms_ = now_ms;
    index_ = 0;
    leadership_transfers_ = 0;
  }
  if (stage_ == Stage::trying) try_it(engine, log);
  if (stage_ == Stage::committing) watch_commit(engine.status());
  if (stage_ == Stage::handing_over) watch_transfer(engine.status());
}

void MembershipChanger::try_it(const consensus::Engine& engine, MembershipLog& log) {
  const consensus::Status& status = engine.status();
  if (status.role != Role::leader) {
    {
      const std::lock_guard lock(mutex_);
      reply_.leader = status.leader;
    }
    const Member* const leader = consensus::find_member(engine.membership(), status.leader);
    return settle(Outcome::not_leader,
                  leader == nullptr
                      ? fmt::format("node {} does not lead, and knows of nobody who does; ask again", self_)
                      : fmt::format("node {} does not lead; node {} does (its peers' address is {}): ask it, at its "
                                    "admin address",
                                    self_, leader->id, leader->address));
  }
  term_ = status.term;
  if (request_.kind == Kind::transfer) return try_transfer(engine, log, request_.node);
  const auto members = plan_change(engine.membership(), request_);
  if (!members) return settle(Outcome::rejected, members.error().message);
  is_so_already_ = *members == engine.membership();
  if (is_so_already_) {  // in the log, that is: the entry may wait for a majority
    index_ = status.last_index;
    stage_ = Stage::committing;
    since_ms_ = now_ms_;
    return;
  }
  if (request_.kind == Kind::remove && request_.node == self_) return try_transfer(engine, log, 0);
  const auto made = log.change_members(*members);
  if (made && *made) {
    index_ = **made;
    stage_ = Stage::committing;
    since_ms_ = now_ms_;
    return;
  }
  const bool is_final = !made && made.error().code != ErrorCode::busy;
  if (!is_final && !has_waited(options_.try_for_ms)) return;
  settle(Outcome::rejected, made ? "every slab is in use: the log stands still; ask again" : made.error().message);
}

void MembershipChanger::try_transfer(const consensus::Engine& engine, MembershipLog& log, consensus::NodeId to) {
  if (to == self_) return settle(Outcome::done, "it leads already");
  if (to != 0 && !consensus::is_voter(engine.membership(), to))
    return settle(Outcome::rejected, fmt::format("node {} is no voter: it cannot lead", to));
  const auto asked = log.transfer_leadership_to(to);
  if (asked) {
    stage_ = Stage::handing_over;
    since_ms_ = now_ms_;
    ++leadership_transfers_;
  } else if (asked.error().code != ErrorCode::busy || has_waited(options_.try_for_ms)) {
    settle(Outcome::rejected, asked.error().message);
  }
}

void MembershipChanger::watch_commit(const consensus::Status& status) {
  // Committed is not enough: who leads may be asked for the next change at once.
  if (status.applied_index >= index_ && status.term == term_)
    return settle(Outcome::done, is_so_already_ ? "it is so already" : fmt::format("committed as batch {}", index_));
  if (status.term != term_ || status.role != Role::leader)
    return settle(Outcome::unknown,
                  "leadership was lost before it was committed: it may come to be or not; see 'cluster status', and "
                  "ask whoever leads");
  if (has_waited(options_.commit_for_ms))
    settle(Outcome::unknown,
           "it is not committed yet: no majority answers. It comes to be when one does, unless another leads first; "
           "see 'cluster status'");
}

void MembershipChanger::watch_transfer(const consensus::Status& status) {
  const bool to_remove = request_.kind == Kind::remove;
  if (status.role != Role::leader) {
    if (status.leader == 0 && !has_waited(options_.try_for_ms)) return;
    if (!to_remove)
      return settle(status.leader != 0 && (request_.node == 0 || status.leader == request_.node) ? Outcome::done
                                                                                                 : Outcome::unknown,
                    status.leader == 0 ? "this node leads no more, and nobody has said yet that he does"
                                       : fmt::format("node {} leads", status.leader));
    {
      const std::lock_guard lock(mutex_);
      reply_.leader = status.leader;
    }
    return settle(Outcome::not_leader,
                  fmt::format("node {} led, and has handed over; node {} leads: ask it", self_, status.leader));
  }
  if (status.term == term_ && status.transferring_to != 0) return;
  // An election's time is all a voter is given, and a slow disk may need more for its vote.
  if (leadership_transfers_ < options_.leadership_transfers) {
    stage_ = Stage::trying;
    return;
  }
  settle(Outcome::rejected, fmt::format("nobody took over, asked {} times; is the voter that was to lead up, and close "
                                        "behind?",
                                        leadership_transfers_));
}

void MembershipChanger::bring_up_learners(const consensus::Engine& engine, MembershipLog& log) {
  const consensus::Status& status = engine.status();
  // One that is brought up keeps changes waiting, so none begins while one is wanted.
  if (stage_ != Stage::idle || now_ms_ < bring_up_ms_ || status.role != Role::leader || !status.settled) return;
  bring_up_ms_ = now_ms_ + options_.bring_up_every_ms;
  const auto progress_of = [&](const Member& member) {
    return member.role == MemberRole::learner ? engine.progress(member.id) : std::nullopt;
  };
  const Membership& members = engine.membership();
  for (const Member& member : members)
    if (const auto progress = progress_of(member); progress && progress->catch_up == CatchUp::running) return;
  for (const Member& member : members) {
    const auto progress = progress_of(member);
    // One that lacks nothing would never be found to have caught up.
    if (!progress || progress->catch_up == CatchUp::finished || progress->match_index == status.last_index) continue;
    if (log.bring_up(member.id)) return;
  }
}

}  // namespace lockstep::cluster
