// SPDX-License-Identifier: Apache-2.0
#include "runtime/cluster/skip_agreement.hpp"

#include <fmt/format.h>

#include <algorithm>
#include <utility>
#include <vector>

#include "base/log.hpp"

namespace lockstep::cluster {
namespace {

constexpr std::uint64_t skip_answer_timeout_ms = 1000;
constexpr std::uint64_t skip_proposal_interval_ms = 100;
/// Delays the node's restart after the cluster agrees to skip a handler call, so that the admin server can first reply
/// to the operator.
constexpr std::uint64_t skip_reopen_delay_ms = 200;

}  // namespace

std::future<Result<void>> SkipAgreement::request(const InvocationId& id, bool ignore_unreachable) {
  Proposal proposal{id, ignore_unreachable};
  auto outcome = proposal.outcome.get_future();
  const std::lock_guard guard(mutex_);
  if (is_busy_.exchange(true, std::memory_order_relaxed)) {
    proposal.outcome.set_value(fail(ErrorCode::incomplete, "another skip request is in progress; try again"));
  } else {
    requested_ = std::move(proposal);
  }
  return outcome;
}

int SkipAgreement::poll() {
  if (is_busy_.load(std::memory_order_relaxed) && (!proposal_ || proposal_->is_automatic)) begin_proposal();
  if (proposal_) count_answers();
  if (context_.state.now_ms() >= reopen_at_ms_) context_.state.request_reopening();
  return skips_.unrecorded.empty() ? 0 : append_records();
}

void SkipAgreement::begin_proposal() {
  {
    const std::lock_guard guard(mutex_);
    proposal_ = std::exchange(requested_, std::nullopt);
  }
  if (std::ranges::binary_search(skips_.all, proposal_->id)) return end_proposal({});
  if (auto allowed = history_.require_skippable(context_.directory, proposal_->id); !allowed)
    return end_proposal(allowed);
  ask_members();
}

void SkipAgreement::propose_automatically() {
  if (!is_automatic_ || !history_.poison || proposal_ || context_.state.now_ms() < next_proposal_ms_) return;
  if (is_known(*history_.poison) || history_.has_executed(*history_.poison)) return;
  next_proposal_ms_ = context_.state.now_ms() + skip_proposal_interval_ms;
  proposal_ = {.id = *history_.poison, .is_automatic = true};
  ask_members();
  count_answers();
}

void SkipAgreement::ask_members() {
  proposal_->deadline_ms = context_.state.now_ms() + skip_answer_timeout_ms;
  proposal_->answers[context_.self] = answer_for(proposal_->id);
  for (const consensus::NodeId peer : context_.peers.connected()) send(peer, proposal_->id, SkipBody::Step::question);
}

void SkipAgreement::count_answers() {
  const consensus::Membership& members = context_.engine.membership();
  std::string silent;
  std::size_t votes = 0;
  for (const consensus::Member& member : members) {
    if (!proposal_->answers.contains(member.id)) {
      silent += fmt::format("{}node {}", silent.empty() ? "" : " and ", member.id);
    } else if (member.role == consensus::MemberRole::voter) {
      ++votes;
    }
  }
  if (!silent.empty() && context_.state.now_ms() < proposal_->deadline_ms) return;
  if (proposal_->is_automatic) {
    const auto objects = [this](const consensus::Member& member) { return could_execute(member.id); };
    const bool is_decided = silent.empty() && !members.empty() && std::ranges::none_of(members, objects);
    return end_proposal(is_decided ? adopt(proposal_->id) : Result<void>{});
  }
  const bool has_majority = votes > consensus::voter_count(members) / 2;
  if (has_majority && (silent.empty() || proposal_->ignore_unreachable)) return end_proposal(adopt(proposal_->id));
  end_proposal(fail(ErrorCode::incomplete, fmt::format("{} did not reply and may have executed invocation {}; {}",
                                                       silent, proposal_->id.text(),
                                                       has_majority ? "start all members, or pass --ignore-unreachable"
                                                                    : "start at least a majority of the voters")));
}

/// Returns false if the member's answer allows an automatic skip. A member that has not tried the invocation needs a
/// leader to commit it, and halted members do not lead. It therefore never tries if no member like it can win an
/// election, which takes a log that is as up to date as those of a majority (Raft, section 5.4.1).
bool SkipAgreement::could_execute(consensus::NodeId member) const {
  const consensus::Membership& members = context_.engine.membership();
  const SkipBody& own = proposal_->answers.at(member);
  if (own.step != SkipBody::Step::not_executed) return own.step != SkipBody::Step::failed;
  const auto would_vote = [&](const consensus::Member& voter) {
    const SkipBody& other = proposal_->answers.at(voter.id);
    return voter.role == consensus::MemberRole::voter &&
           std::pair(other.last_term, other.last_index) <= std::pair(own.last_term, own.last_index);
  };
  return consensus::is_voter(members, member) &&
         2 * static_cast<std::size_t>(std::ranges::count_if(members, would_vote)) > consensus::voter_count(members);
}

SkipBody SkipAgreement::answer_for(const InvocationId& id) const {
  using enum SkipBody::Step;
  if (has_executed(id)) return {id, executed};
  if (!is_automatic_ || !context_.state.is_working()) return {id, needs_operator};
  // A member that halted elsewhere may have completed this invocation on another executor.
  const bool has_failed = !history_.poison || std::ranges::count(history_.crashed, id) != 0;
  const SkipBody::Step step = !context_.is_log_only ? not_executed : has_failed ? failed : needs_operator;
  const consensus::Index index = context_.engine.status().last_index;
  const consensus::Entry* const last = context_.engine.entry(index);
  const consensus::Term if_unknown = step == failed ? 0 : UINT64_MAX;  // Either value keeps the cluster waiting.
  return {id, step, last != nullptr ? last->term : if_unknown, index};
}

void SkipAgreement::end_proposal(Result<void> outcome) {
  if (!proposal_->is_automatic) is_busy_.store(false, std::memory_order_relaxed);
  proposal_->outcome.set_value(std::move(outcome));
  proposal_.reset();
}

void SkipAgreement::on_connected(consensus::NodeId peer) {
  for (const InvocationId& id : skips_.all) send(peer, id, SkipBody::Step::decided);
  if (proposal_) send(peer, proposal_->id, SkipBody::Step::question);
}

void SkipAgreement::on_skip(consensus::NodeId peer, const SkipBody& body) {
  const InvocationId& id = body.invocation;
  const bool is_proposed = proposal_ && proposal_->id == id;
  switch (body.step) {
    case SkipBody::Step::question:
      return context_.peers.send(peer, PeerFrameKind::skip, object_bytes(answer_for(id)));
    case SkipBody::Step::not_executed:
    case SkipBody::Step::failed:
    case SkipBody::Step::needs_operator:
      if (is_proposed) proposal_->answers[peer] = body;
      return;
    case SkipBody::Step::executed:
      if (!is_proposed) return;
      return end_proposal(
          fail(ErrorCode::usage,
               fmt::format(
                   "cannot skip invocation {}: node {} has executed it or is executing it; unless that node halts too, "
                   "fix the halted members and run `lockstep cluster unfence` on them",
                   id.text(), peer)));
    case SkipBody::Step::decided:
      if (is_known(id)) return;
      if (has_executed(id))
        return log(LogLevel::warning, "cluster",
                   "node {} decided to skip invocation {}, but this member has already executed it; waiting for the "
                   "skip record to arrive in the log",
                   peer, id.text());
      static_cast<void>(adopt(id));
  }
}

void SkipAgreement::note_committed(std::uint64_t committed) {
  for (std::uint64_t index = context_.pool.committed().read() + 1; index <= committed; ++index) {
    const auto id = skipped_by(context_.pool.view(index));
    if (!id) continue;
    std::erase(skips_.unrecorded, *id);
    static_cast<void>(adopt(*id));
  }
}

/// Stores the decision to skip handler call `id`, sends it to peers and restarts the node. A write error is fatal.
Result<void> SkipAgreement::adopt(const InvocationId& id) {
  if (is_known(id)) return {};
  if (auto stored = store_skip(context_.disk, context_.directory, id); !stored) {
    context_.state.fail_with(stored.error());
    return stored;
  }
  log(LogLevel::warning, "cluster", "the cluster skips invocation {}; replaying the journal without it", id.text());
  skips_.all.insert(std::ranges::lower_bound(skips_.all, id), id);
  for (const consensus::NodeId peer : context_.peers.connected()) send(peer, id, SkipBody::Step::decided);
  reopen_at_ms_ = context_.state.now_ms() + skip_reopen_delay_ms;
  // Executors read the list of skipped calls only at startup, so restart before they receive another batch.
  if (!context_.is_log_only) context_.state.request_reopening();
  return {};
}

/// On the leader, writes to the log each handler call that is skipped and that is not logged yet. Runs
/// once per term. Logging the same skip twice is harmless.
int SkipAgreement::append_records() {
  const consensus::Term term = context_.engine.status().term;
  if (term == appended_term_ || !context_.leadership.sequencing.load(std::memory_order_relaxed)) return 0;
  int sealed = 0;
  for (const InvocationId& id : skips_.unrecorded) {
    if (!context_.sequencer.seal_skip(id)) return sealed;
    ++sealed;
  }
  appended_term_ = term;
  return sealed;
}

/// Returns true if this member already skips the handler call `id`, or will never replay the batch that contains it.
bool SkipAgreement::is_known(const InvocationId& id) const {
  return id.batch < skips_.first_batch || std::ranges::binary_search(skips_.all, id);
}

bool SkipAgreement::has_executed(const InvocationId& id) const {
  if (std::ranges::binary_search(skips_.all, id)) return false;
  return history_.has_executed(id) || (!context_.is_log_only && id.batch <= context_.pool.committed().read());
}

void SkipAgreement::send(consensus::NodeId peer, const InvocationId& id, SkipBody::Step step) {
  context_.peers.send(peer, PeerFrameKind::skip, object_bytes(SkipBody{id, step}));
}

}  // namespace lockstep::cluster
