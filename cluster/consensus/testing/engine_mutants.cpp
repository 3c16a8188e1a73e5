// SPDX-License-Identifier: Apache-2.0
#include "cluster/consensus/testing/engine_mutants.hpp"

#include <algorithm>
#include <map>
#include <vector>

#include "cluster/consensus/testing/forwarding_engine.hpp"
#include "lockstep/detail/assert.hpp"

namespace lockstep::consensus::testing {

namespace {

class ForgetsVoteAtStart final : public ForwardingEngine {
  using ForwardingEngine::ForwardingEngine;
  void before_start(StoredState& state) override { state.vote.voted_for = 0; }
};

class StoresNoVote final : public ForwardingEngine {
  using ForwardingEngine::ForwardingEngine;
  void after(std::uint64_t /*now_ms*/, Update& update) override { update.vote.reset(); }
};

/// Injected bug: sends the vote reply immediately but stores the vote only in the next engine call.
class RepliesBeforeVoteIsStored final : public ForwardingEngine {
  using ForwardingEngine::ForwardingEngine;
  void after(std::uint64_t /*now_ms*/, Update& update) override { std::swap(update.vote, late_); }
  std::optional<HardVote> late_;
};

class CountsRejectionsAsVotes final : public ForwardingEngine {
  using ForwardingEngine::ForwardingEngine;
  void before_receive(Message& message) override {
    if (auto* const reply = std::get_if<VoteReply>(&message.body)) reply->granted = true;
  }
};

class VotesForOlderLogs final : public ForwardingEngine {
  using ForwardingEngine::ForwardingEngine;
  void before_receive(Message& message) override {
    if (auto* const request = std::get_if<VoteRequest>(&message.body)) request->last_term = request->term;
  }
};

class AcknowledgesBeforeDurable final : public ForwardingEngine {
  using ForwardingEngine::ForwardingEngine;
  void after(std::uint64_t now_ms, Update& update) override {
    if (update.appends.empty()) return;
    const Ticket ticket = update.appends.back().ticket;
    (void)inner().persisted(now_ms, ticket, update);
  }
};

/// Injected bug: a follower acknowledges its whole durable log instead of the prefix that matches the leader.
class AcknowledgesUnmatchedEntries final : public ForwardingEngine {
  using ForwardingEngine::ForwardingEngine;
  void after(std::uint64_t /*now_ms*/, Update& update) override {
    for (Message& message : update.messages)
      if (auto* const reply = std::get_if<AppendReply>(&message.body); reply != nullptr && reply->rejected_index == 0)
        reply->last_index = std::max(reply->last_index, inner().status().durable_index);
  }
};

/// Base for buggy engines that report too high a commit index. The wrapped engine asserts that the applied index does
/// not exceed the true commit index, so this class caps the applied index before passing it on.
class InflatesCommitIndex : public ForwardingEngine {
 protected:
  using ForwardingEngine::ForwardingEngine;
  void before_applied(Index& index) override { index = std::min(index, inner().status().commit_index); }
};

class CommitsWhenLocallyDurable final : public InflatesCommitIndex {
  using InflatesCommitIndex::InflatesCommitIndex;
  void adjust(Status& status) override {
    if (status.role == Role::leader) status.commit_index = std::max(status.commit_index, status.durable_index);
  }
};

class CommitsBeforeAnyDisk final : public InflatesCommitIndex {
  using InflatesCommitIndex::InflatesCommitIndex;
  void adjust(Status& status) override {
    if (status.role == Role::leader) status.commit_index = std::max(status.commit_index, status.last_index);
  }
};

class FollowerCommitsOnReceipt final : public InflatesCommitIndex {
  using InflatesCommitIndex::InflatesCommitIndex;
  void adjust(Status& status) override {
    if (status.role == Role::follower && status.leader != 0) sent_ = std::max(sent_, status.last_index);
    status.commit_index = std::max(status.commit_index, sent_);
  }
  Index sent_ = 0;
};

/// Injected bug: a follower adopts the leader's commit index without checking that the logs match.
class CommitsUnmatchedEntries final : public InflatesCommitIndex {
  using InflatesCommitIndex::InflatesCommitIndex;
  void before_receive(Message& message) override {
    if (const auto* const request = std::get_if<AppendRequest>(&message.body); request != nullptr)
      leader_commit_ = std::max(leader_commit_, request->commit_index);
  }
  void adjust(Status& status) override {
    status.commit_index = std::max(status.commit_index, std::min(leader_commit_, status.last_index));
  }
  Index leader_commit_ = 0;
};

/// Injected bug: the leader commits any entry stored on a quorum, regardless of the entry's term.
class CommitsOldTermsByCounting final : public InflatesCommitIndex {
  using InflatesCommitIndex::InflatesCommitIndex;
  void before_receive(Message& message) override {
    if (const auto* const reply = std::get_if<AppendReply>(&message.body);
        reply != nullptr && reply->rejected_index == 0 && reply->term == inner().status().term)
      matched_[message.peer] = std::max(matched_[message.peer], reply->last_index);
  }
  void adjust(Status& status) override {
    if (status.role != Role::leader || status.term != term_) matched_.clear();
    term_ = status.term;
    if (status.role != Role::leader) return;
    std::vector<Index> matched{status.durable_index};
    for (const auto& [peer, index] : matched_) matched.push_back(index);
    matched.resize(std::max(matched.size(), voter_count(membership())));
    std::ranges::sort(matched, std::greater{});
    status.commit_index = std::max(status.commit_index, matched[voter_count(membership()) / 2]);
  }
  std::map<NodeId, Index> matched_;
  Term term_ = 0;
};

/// Injected bug: the leader commits only when a quorum has the entire log, so it stalls under continuous load.
class CommitsAllOrNothing final : public ForwardingEngine {
  using ForwardingEngine::ForwardingEngine;
  void adjust(Status& status) override {
    if (status.role != Role::leader || status.commit_index == status.last_index) committed_ = status.commit_index;
    status.commit_index = committed_;
  }
  Index committed_ = 0;
};

/// Injected bug: a new leader accepts requests before applying an entry of its own term.
class SettledTooEarly final : public ForwardingEngine {
  using ForwardingEngine::ForwardingEngine;
  void adjust(Status& status) override { status.settled = status.role == Role::leader; }
};

class IgnoresLeadersCommitIndex final : public ForwardingEngine {
  using ForwardingEngine::ForwardingEngine;
  void before_receive(Message& message) override {
    if (auto* const request = std::get_if<AppendRequest>(&message.body)) request->commit_index = 0;
  }
};

template <class Mutant>
std::unique_ptr<Engine> wrap(std::unique_ptr<Engine> inner) {
  return std::make_unique<Mutant>(std::move(inner));
}

}  // namespace

std::span<const EngineMutant> engine_mutants() {
  static const std::vector<EngineMutant> all{
      {"forgets its vote at a restart", wrap<ForgetsVoteAtStart>},
      {"stores no vote", wrap<StoresNoVote>},
      {"replies before the vote is durable", wrap<RepliesBeforeVoteIsStored>},
      {"counts rejections as votes", wrap<CountsRejectionsAsVotes>},
      {"votes for an outdated log", wrap<VotesForOlderLogs>},
      {"acknowledges entries before they are durable", wrap<AcknowledgesBeforeDurable>},
      {"acknowledges unmatched entries", wrap<AcknowledgesUnmatchedEntries>},
      {"commits without a quorum", wrap<CommitsWhenLocallyDurable>},
      {"commits entries before they are durable", wrap<CommitsBeforeAnyDisk>},
      {"commits on receipt as a follower", wrap<FollowerCommitsOnReceipt>},
      {"commits unmatched entries", wrap<CommitsUnmatchedEntries>},
      {"commits old-term entries by counting replicas", wrap<CommitsOldTermsByCounting>},
      {"commits all of its log or nothing", wrap<CommitsAllOrNothing>},
      {"serves before applying its no-op entry", wrap<SettledTooEarly>},
      {"ignores the leader's commit index", wrap<IgnoresLeadersCommitIndex>},
  };
  return all;
}

const EngineMutant& engine_mutant(std::string_view name) {
  const auto found = std::ranges::find(engine_mutants(), name, &EngineMutant::name);
  LOCKSTEP_ASSERT(found != engine_mutants().end(), "mutant name must be listed in engine_mutants()");
  return *found;
}

}  // namespace lockstep::consensus::testing
