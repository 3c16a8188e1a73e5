// SPDX-License-Identifier: Apache-2.0
#include "runtime/cluster/skip_agreement.hpp"

#include <fmt/format.h>

#include <algorithm>
#include <utility>

#include "base/log.hpp"
#include "base/text.hpp"

namespace lockstep::cluster {
namespace {

constexpr std::uint64_t skip_vote_interval_ms = 100;
constexpr std::uint64_t skip_request_timeout_ms = 1500;
/// Lets the decision reach the peers and the operator before a halted member closes its connections.
constexpr std::uint64_t skip_reopen_delay_ms = 200;

}  // namespace

SkipAgreement::SkipAgreement(Context& context, const PeerRoster& roster, const LossDetector& losses, const Bans& bans,
                             Options options)
    : context_(context),
      roster_(roster),
      losses_(losses),
      file_(options.file),
      bans_(bans),
      skips_(std::move(options.skips)),
      start_batch_(options.start_batch),
      halt_(options.halt),
      choice_(options.choice),
      is_automatic_(options.is_automatic),
      knows_earlier_commits_(file_ == nullptr) {
  // A later leader may replace an uncommitted record. note_committed() finds those that stay.
  const std::uint64_t committed = context_.pool.committed().read();
  std::erase_if(skips_.record_batches, [committed](const auto& entry) { return entry.second > committed; });

  if (file_ != nullptr) stored_vote_ = file_->vote();
  if (stored_vote_.is_cast != 0 && !context_.is_log_only) context_.commit_limit = stored_vote_.first_unseen - 1;
}

/// The hard state that lists a snapshot must also have the effect of the skip and unban records before that snapshot.
void SkipAgreement::update_hard_state() {
  if (skips_.all.empty() || reopen_at_ms_ != UINT64_MAX) return;  // `unrecorded` lacks the skips from adopt().
  RecordedSkips recorded;
  if (const std::vector<InvocationId> unbanned = bans_.unbanned(); unbanned.size() <= recorded.unbanned.size()) {
    std::ranges::copy(unbanned, recorded.unbanned.begin());
    recorded.last_batch = skips_.all.back().invocation.batch;
  }
  for (const Skip& skip : skips_.unrecorded)
    recorded.last_batch = std::min(recorded.last_batch, skip.invocation.batch - 1);
  context_.writer.maintenance().set_recorded_skips(recorded);
}

// The log.

int SkipAgreement::begin_term() {
  const consensus::Status& status = context_.engine.status();
  if (status.role != consensus::Role::leader) return 0;
  // A leader's log has every committed batch.
  if (!knows_earlier_commits_) {
    knows_earlier_commits_ = true;
    file_->note_committed_earlier(status.last_index);
  }
  if (!context_.leadership.sequencing.load(std::memory_order_relaxed)) return 0;
  int sealed = 0;
  for (const Skip& skip : skips_.unrecorded) {
    // The range may include batches that only an earlier leader had. Fill it, so that new requests come after it.
    for (; context_.sequencer.end().index < skip.end_batch(); ++sealed)
      if (!context_.sequencer.seal_checkpoint()) return sealed;
    if (!context_.sequencer.seal_skip(skip)) return sealed;  // Appending a skip twice is harmless.
    ++sealed;
  }
  led_term_ = status.term;
  if (context_.is_standalone) skips_.unrecorded.clear();  // Its batches may commit without note_committed().
  return sealed;
}

/// A leader's commit index covers all committed batches once it covers an entry of the leader's term (Raft, 5.4.2).
void SkipAgreement::learn_earlier_commits(consensus::Term term, consensus::Index commit_index) {
  const consensus::Status& status = context_.engine.status();
  const consensus::Entry* const committed = context_.engine.entry(status.commit_index);
  if (term != status.term || committed == nullptr || committed->term != term) return;
  file_->note_committed_earlier(std::max(commit_index, status.commit_index));
  knows_earlier_commits_ = true;
}

void SkipAgreement::note_committed(std::uint64_t committed) {
  for (std::uint64_t index = context_.pool.committed().read() + 1; index <= committed; ++index) {
    const auto skip = skipped_by(context_.pool.view(index));
    if (!skip) continue;
    adopt(*skip);
    skips_.note_record(*skip, index);
  }
}

bool SkipAgreement::is_voided_by_record(std::uint64_t batch) const {
  return std::ranges::any_of(skips_.record_batches, [batch](const auto& entry) {
    const auto& [name, record_batch] = entry;
    return name.first.batch <= batch && batch < record_batch;
  });
}

bool SkipAgreement::follows_uncommitted_skip(std::uint64_t batch) const {
  return std::ranges::any_of(skips_.all, [&](const Skip& skip) {
    // A skip up to the start is not part of this member's state if the cluster has opposed it.
    const bool is_applied = start_batch_ < skip.invocation.batch && skip.invocation.batch <= batch;
    return is_applied && skip.is_by_operator() && !skips_.record_batches.contains({skip.invocation, skip.delivery});
  });
}

// Votes.

void SkipAgreement::poll_votes() {
  update_hard_state();
  if (context_.state.now_ms() >= reopen_at_ms_) context_.state.request_reopening();
  if (file_ == nullptr) return;
  if (losses_.has_lost_batches())
    if (const auto stored = file_->distrust(); !stored) return context_.state.fail_with(stored.error());
  if (is_busy_.load(std::memory_order_relaxed)) serve_request();
  if (!is_needed()) return;
  if (context_.state.is_working() && reopen_at_ms_ == UINT64_MAX) count_votes();
  if (context_.state.now_ms() >= next_send_ms_) send_votes();
}

bool SkipAgreement::is_voting() const {
  const auto is_open = [this](const auto& entry) {
    return entry.second.is_cast != 0 && entry.second.round == stored_vote_.round;
  };
  return stored_vote_.is_cast != 0 || std::ranges::any_of(votes_, is_open);
}

/// Returns true if some member is halted or has cast its vote.
bool SkipAgreement::is_needed() const {
  const auto waits = [this](const auto& entry) {
    const auto& [peer, vote] = entry;
    return (vote.is_halted != 0 || vote.is_cast != 0) && context_.peers.is_connected(peer);
  };
  return halt_ || stored_vote_.is_cast != 0 || std::ranges::any_of(votes_, waits);
}

SkipVote SkipAgreement::own_vote() const {
  if (stored_vote_.is_cast != 0) return stored_vote_;
  const consensus::Status& status = context_.engine.status();
  // The journal's commit index counts too, because a restart would replay up to it.
  const std::uint64_t started =
      context_.is_log_only ? 0 : std::max(context_.pool.committed().read(), context_.writer.commit_index());
  SkipVote vote{.round = stored_vote_.round,
                .first_unseen = losses_.has_lost_batches() ? no_unseen_batch : file_->first_unseen(started),
                .executed = context_.is_log_only ? 0 : context_.pool.executed_by_all(),
                .last_index = status.last_index,
                .membership_index = roster_.newest_index(),
                .is_automatic = is_automatic_,
                .is_log_only = context_.is_log_only,
                .is_halted = halt_.has_value()};
  if (!halt_ || reopen_at_ms_ != UINT64_MAX) return vote;
  if (request_ && request_->id == halt_->invocation.id) {
    vote.proposal = choice_.by_operator();
  } else if (choice_.obstacle.empty()) {
    vote.proposal = choice_.skip;
  }
  // Cluster time stands still without a leader.
  if (!vote.proposal.has_only_id()) vote.proposal.time_ns = context_.clock.wall_ns();
  return vote;
}

/// Returns nullopt unless the member is connected and has answered in the current round.
std::optional<SkipVote> SkipAgreement::vote_of(consensus::NodeId member) const {
  if (member == context_.self) return own_vote();
  const auto found = votes_.find(member);
  if (found == votes_.end() || !context_.peers.is_connected(member) || found->second.round != stored_vote_.round)
    return std::nullopt;
  return found->second;
}

void SkipAgreement::count_votes() {
  if (consensus::find_member(context_.engine.membership(), context_.self) == nullptr) return;
  std::vector<SkipVote> votes;
  for (const consensus::Member& member : context_.engine.membership()) {
    const auto vote = vote_of(member.id);
    if (!vote || vote->membership_index != roster_.newest_index()) return;
    votes.push_back(*vote);
  }
  const std::vector<Skip> decision = decide_skips(votes);
  if (std::ranges::all_of(votes, &SkipVote::is_cast)) return end_round(decision);
  if (stored_vote_.is_cast != 0) return;
  // While the other members can go on, a crash may be the fault of one host.
  const bool is_due = !decision.empty() && (decision.front().is_by_operator() || !has_working_majority());
  if (!is_due && std::ranges::none_of(votes, &SkipVote::is_cast)) return;
  SkipVote vote = own_vote();
  vote.is_cast = 1;
  if (!context_.is_log_only) context_.commit_limit = vote.first_unseen - 1;
  store_vote(vote);
}

bool SkipAgreement::has_working_majority() const {
  const consensus::Membership& members = context_.engine.membership();
  const auto works = [this](const consensus::Member& member) {
    return member.role == consensus::MemberRole::voter && vote_of(member.id)->is_log_only == 0;
  };
  return 2 * static_cast<std::size_t>(std::ranges::count_if(members, works)) > consensus::voter_count(members);
}

void SkipAgreement::store_vote(const SkipVote& vote) {
  if (context_.state.failed()) return;
  if (const auto stored = file_->store_vote(vote); !stored) return context_.state.fail_with(stored.error());
  stored_vote_ = vote;
  send_votes();
}

void SkipAgreement::end_round(const std::vector<Skip>& decision) {
  for (const Skip& skip : decision) adopt(skip);
  store_vote({.round = stored_vote_.round + 1});
  if (!context_.has_corrupt_memory) context_.commit_limit = UINT64_MAX;
  if (file_->is_crash_outdated()) schedule_reopening();
}

/// Stores a skip, sends it to the peers and reopens the node. A write error is fatal.
void SkipAgreement::adopt(const Skip& skip) {
  if (is_known(skip) || context_.state.failed()) return;
  if (const auto stored = store_skip(context_.disk, context_.directory, skip); !stored)
    return context_.state.fail_with(stored.error());
  log(LogLevel::warning, "cluster", "the cluster skips invocation {}; replaying the journal without it",
      skip.invocation.text());
  skips_.all.push_back(skip);
  for (const consensus::NodeId peer : context_.peers.connected())
    context_.peers.send(peer, PeerFrameKind::skip, skip.bytes());
  schedule_reopening();
}

void SkipAgreement::schedule_reopening() {
  reopen_at_ms_ = std::min(reopen_at_ms_, context_.state.now_ms() + skip_reopen_delay_ms);
  // The executors read the skips only at startup, so they must not receive another batch.
  if (!context_.is_log_only) context_.state.request_reopening();
}

void SkipAgreement::send_votes() {
  next_send_ms_ = context_.state.now_ms() + skip_vote_interval_ms;
  const SkipVote vote = own_vote();
  for (const consensus::NodeId peer : context_.peers.connected())
    context_.peers.send(peer, PeerFrameKind::skip_vote, object_bytes(vote));
}

void SkipAgreement::on_connected(consensus::NodeId peer) {
  votes_.erase(peer);
  for (const Skip& skip : skips_.all) context_.peers.send(peer, PeerFrameKind::skip, skip.bytes());
  next_send_ms_ = 0;
}

void SkipAgreement::on_skip(consensus::NodeId peer, const Skip& skip) {
  const bool is_superseded = skip.is_by_operator() && skips_.record_batches.contains({skip.invocation, skip.delivery});
  if (is_known(skip) || is_superseded) return;
  if (context_.is_log_only || skip.invocation.batch > context_.pool.executed_by_all()) return adopt(skip);
  log(LogLevel::warning, "cluster",
      "node {} skips invocation {}, but this member has executed it; waiting for the skip record to arrive in the log",
      peer, skip.invocation.text());
}

void SkipAgreement::on_vote(consensus::NodeId peer, const SkipVote& vote) {
  if (file_ == nullptr) return;
  votes_[peer] = vote;
  if (vote.round <= stored_vote_.round) return;
  stored_vote_.round = vote.round - 1;
  end_round({});
}

/// Returns true if this member has the skip, or will never execute a batch that it affects.
bool SkipAgreement::is_known(const Skip& skip) const {
  return skip.end_batch() < skips_.first_batch || std::ranges::count(skips_.all, skip) != 0;
}

// The operator's requests.

std::future<Result<Skip>> SkipAgreement::request(const InvocationId& id, bool is_confirmed) {
  Request request{id, is_confirmed};
  auto outcome = request.outcome.get_future();
  const std::lock_guard guard(mutex_);
  if (is_busy_.exchange(true, std::memory_order_relaxed)) {
    request.outcome.set_value(fail(ErrorCode::incomplete, "another skip request is in progress; try again"));
  } else {
    next_request_ = std::move(request);
  }
  return outcome;
}

void SkipAgreement::serve_request() {
  if (!request_) {
    const std::lock_guard guard(mutex_);
    request_ = std::exchange(next_request_, std::nullopt);
    request_->deadline_ms = context_.state.now_ms() + skip_request_timeout_ms;
    next_send_ms_ = 0;
  }
  auto outcome = try_request(*request_);
  if (!outcome) return;
  if (context_.state.failed()) outcome = std::unexpected(context_.state.failure());
  request_->outcome.set_value(std::move(*outcome));
  request_.reset();
  is_busy_.store(false, std::memory_order_relaxed);
}

/// An earlier skip may have renumbered the batch, and may then have the same ID as the present crash.
const Skip* SkipAgreement::find_decided(const InvocationId& id) const {
  const bool is_halted_there = halt_ && halt_->invocation.id == id;
  const auto found = std::ranges::find_if(skips_.all, [&](const Skip& skip) {
    return is_halted_there ? skip.names(id, halt_->delivery) : skip.invocation == id;
  });
  return found == skips_.all.end() ? nullptr : &*found;
}

/// Returns nullopt while the request must wait for the other members.
std::optional<Result<Skip>> SkipAgreement::try_request(const Request& request) {
  const InvocationId& id = request.id;
  if (const Skip* const decided = find_decided(id)) return *decided;
  if (!halt_ || halt_->invocation.id != id)
    return fail(ErrorCode::usage,
                fmt::format("no crash is recorded for invocation {}; {}", id.text(),
                            halt_ ? "the node has halted at " + halt_->invocation.id.text()
                                  : "ask a halted member, or stop the members and pass --data for each of them"));
  const bool may_wait = context_.state.now_ms() < request.deadline_ms;
  const consensus::Membership& members = context_.engine.membership();
  std::vector<std::string> silent;
  std::vector<std::string> unsure;
  std::size_t voters = 0;
  std::uint64_t last_index = 0;
  for (const consensus::Member& member : members) {
    const auto vote = vote_of(member.id);
    const std::string name = fmt::format("node {}", member.id);
    if (!vote) {
      silent.push_back(name);
      continue;
    }
    if (vote->executed >= id.batch)
      return fail(ErrorCode::usage,
                  fmt::format("cannot skip invocation {}: {} has executed it; fix the halted "
                              "members, stop them and run `lockstep recover unfence --data DIR` on each",
                              id.text(), name));
    if (vote->first_unseen > id.batch || vote->membership_index >= id.batch) unsure.push_back(name);
    voters += member.role == consensus::MemberRole::voter ? 1 : 0;
    last_index = std::max(last_index, vote->last_index);
  }
  if (may_wait && (!silent.empty() || !request.is_confirmed)) return std::nullopt;
  if (2 * voters <= consensus::voter_count(members))
    return fail(ErrorCode::incomplete,
                fmt::format("{} did not reply; start at least a majority of the voters", join(silent, " and ")));

  Skip skip = choice_.by_operator();
  if (!skip.has_only_id()) skip.time_ns = context_.clock.wall_ns();
  skip.extend_to(last_index);
  if (!unsure.empty()) skip.narrow();
  if (request.is_confirmed) {
    end_round({skip});
    return skip;
  }

  const std::string coverage = fmt::format("; the skip {}, up to batch {}", effect_of(skip), skip.end_batch());
  if (!silent.empty())
    return fail(ErrorCode::incomplete,
                needs_confirmation(id, join(silent, " and ") + " did not reply" + coverage).error().message);
  if (!unsure.empty()) return needs_confirmation(id, join(unsure, " and ") + " cannot rule that out" + coverage);
  return fail(ErrorCode::incomplete,
              "the members have not finished their vote; run the command again, and pass --confirm if this lasts");
}

}  // namespace lockstep::cluster
