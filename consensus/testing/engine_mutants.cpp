// SPDX-License-Identifier: Apache-2.0
#include "consensus/testing/engine_mutants.hpp"

#include <algorithm>
#include <map>
#include <vector>

#include "base/assert.hpp"
#include "consensus/testing/forwarding_engine.hpp"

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

/// A vote's reply leaves, and the vote is stored when there is something else to do.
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

/// Of a request without entries, a success says how far the own log goes, not how far it was compared.
class AcknowledgesWhatWasNotCompared final : public ForwardingEngine {
  using ForwardingEngine::ForwardingEngine;
  void after(std::uint64_t /*now_ms*/, Update& update) override {
    for (Message& message : update.messages)
      if (auto* const reply = std::get_if<AppendReply>(&message.body); reply != nullptr && reply->rejected_index == 0)
        reply->last_index = std::max(reply->last_index, inner().status().durable_index);
  }
};

/// The engine behind it is not told of what only the lie made committed.
class LiesOfCommits : public ForwardingEngine {
 protected:
  using ForwardingEngine::ForwardingEngine;
  void before_applied(Index& index) override { index = std::min(index, inner().status().commit_index); }
};

class CommitsByOwnDisk final : public LiesOfCommits {
  using LiesOfCommits::LiesOfCommits;
  void adjust(Status& status) override {
    if (status.role == Role::leader) status.commit_index = std::max(status.commit_index, status.durable_index);
  }
};

class CommitsBeforeAnyDisk final : public LiesOfCommits {
  using LiesOfCommits::LiesOfCommits;
  void adjust(Status& status) override {
    if (status.role == Role::leader) status.commit_index = std::max(status.commit_index, status.last_index);
  }
};

class FollowerCommitsWhatItIsSent final : public LiesOfCommits {
  using LiesOfCommits::LiesOfCommits;
  void adjust(Status& status) override {
    if (status.role == Role::follower && status.leader != 0) sent_ = std::max(sent_, status.last_index);
    status.commit_index = std::max(status.commit_index, sent_);
  }
  Index sent_ = 0;
};

/// The leader's commit index holds for the own log, compared or not.
class CommitsWhatWasNotCompared final : public LiesOfCommits {
  using LiesOfCommits::LiesOfCommits;
  void before_receive(Message& message) override {
    if (const auto* const request = std::get_if<AppendRequest>(&message.body); request != nullptr)
      told_ = std::max(told_, request->commit_index);
  }
  void adjust(Status& status) override {
    status.commit_index = std::max(status.commit_index, std::min(told_, status.last_index));
  }
  Index told_ = 0;
};

/// An entry is committed where a majority has it, of whatever term it is.
class CommitsOldTermsByCounting final : public LiesOfCommits {
  using LiesOfCommits::LiesOfCommits;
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

/// Commits when a majority has all of the log, and nothing before: never, while there is always something new.
class CommitsAllOrNothing final : public ForwardingEngine {
  using ForwardingEngine::ForwardingEngine;
  void adjust(Status& status) override {
    if (status.role != Role::leader || status.commit_index == status.last_index) committed_ = status.commit_index;
    status.commit_index = committed_;
  }
  Index committed_ = 0;
};

/// Leads in earnest before an entry of its own term is applied.
class SettledTooEarly final : public ForwardingEngine {
  using ForwardingEngine::ForwardingEngine;
  void adjust(Status& status) override { status.settled = status.role == Role::leader; }
};

class SendsNoCommitIndex final : public ForwardingEngine {
  using ForwardingEngine::ForwardingEngine;
  void after(std::uint64_t /*now_ms*/, Update& update) override {
    for (Message& message : update.messages)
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
      {"lets a vote's reply leave before the vote is stored", wrap<RepliesBeforeVoteIsStored>},
      {"takes a refusal for a vote", wrap<CountsRejectionsAsVotes>},
      {"votes for a log that lacks what it has", wrap<VotesForOlderLogs>},
      {"acknowledges before its disk has it", wrap<AcknowledgesBeforeDurable>},
      {"acknowledges what it has not compared", wrap<AcknowledgesWhatWasNotCompared>},
      {"commits by its own disk alone", wrap<CommitsByOwnDisk>},
      {"commits before any disk has it", wrap<CommitsBeforeAnyDisk>},
      {"commits what it is sent, as a follower", wrap<FollowerCommitsWhatItIsSent>},
      {"commits what it has not compared", wrap<CommitsWhatWasNotCompared>},
      {"commits old terms' entries by counting", wrap<CommitsOldTermsByCounting>},
      {"commits all of its log or nothing", wrap<CommitsAllOrNothing>},
      {"takes itself for settled at once", wrap<SettledTooEarly>},
      {"tells no follower what is committed", wrap<SendsNoCommitIndex>},
  };
  return all;
}

const EngineMutant& engine_mutant(std::string_view name) {
  const auto found = std::ranges::find(engine_mutants(), name, &EngineMutant::name);
  LOCKSTEP_ASSERT(found != engine_mutants().end(), "there is no such mutant");
  return *found;
}

}  // namespace lockstep::consensus::testing
