// SPDX-License-Identifier: Apache-2.0
#pragma once

/// A single Raft engine (node 1 by default). The test acts as its peers, disk and clock.

#include <doctest/doctest.h>

#include <memory>
#include <utility>

#include "base/testing/results.hpp"
#include "cluster/consensus/raft_engine.hpp"

namespace lockstep::consensus::testing {

inline Membership voters(NodeId count) {
  Membership members;
  for (NodeId id = 1; id <= count; ++id) members.push_back({id, "node-" + std::to_string(id), MemberRole::voter});
  return members;
}

inline std::vector<Entry> batch_entries(Term term, std::size_t count) {
  std::vector<Entry> entries;
  for (std::size_t i = 0; i < count; ++i) {
    Descriptor descriptor;
    descriptor.batch = term * 1000 + i;
    entries.push_back(batch_entry(term, descriptor));
  }
  return entries;
}

inline RaftOptions options_of(NodeId id, const RaftRules& rules) {
  RaftOptions options;
  options.id = id;
  options.address = "node-" + std::to_string(id);
  options.seed = static_cast<std::uint32_t>(id);
  options.rules = rules;
  return options;
}

class LoneEngine {
 public:
  explicit LoneEngine(StoredState state, const RaftRules& rules = {}, NodeId id = 1)
      : LoneEngine(options_of(id, rules), std::move(state)) {}
  LoneEngine(const RaftOptions& options, StoredState state) : engine_(must(make_raft_engine(options))) {
    REQUIRE(engine_->start(now_ms_, std::move(state), update_));
  }

  Engine* operator->() { return engine_.get(); }
  [[nodiscard]] const Status& status() const { return engine_->status(); }
  [[nodiscard]] std::uint64_t now_ms() const { return now_ms_; }

  /// Each method below calls the engine and returns the resulting disk writes and messages.
  template <class Body>
  Update receive(NodeId from, Body body) {
    return of(engine_->receive(now_ms_, {from, std::move(body)}, update_));
  }
  Update persisted(Ticket ticket) { return of(engine_->persisted(now_ms_, ticket, update_)); }
  Update applied(Index index) { return of(engine_->applied(now_ms_, index, update_)); }
  Update submit(std::size_t batches) {
    const std::vector<Descriptor> descriptors(batches);
    REQUIRE(engine_->submit(now_ms_, descriptors, update_));
    return std::exchange(update_, {});
  }
  Update submit_committed(Index count, const Descriptor& last) {
    return of(engine_->submit_committed(now_ms_, count, last, update_));
  }
  Update timeout() {
    now_ms_ = std::max(now_ms_, status().deadline_ms);
    return of(engine_->timeout(now_ms_, update_));
  }
  void pass(std::uint64_t ms) { now_ms_ += ms; }

  /// Wins an election with the pre-vote and vote of `voter`.
  Update elect(NodeId voter) {
    timeout();
    receive(voter, VoteReply{status().term + 1, true, true});
    Update update = receive(voter, VoteReply{status().term, true, false});
    REQUIRE(status().role == Role::leader);
    return update;
  }

 private:
  Update of(const Result<void>& done) {
    REQUIRE_MESSAGE(done, done.error().message);
    return std::exchange(update_, {});
  }

  std::unique_ptr<Engine> engine_;
  Update update_;
  std::uint64_t now_ms_ = 0;
};

/// Returns the last message of type Body addressed to `peer`, which must exist.
template <class Body>
[[nodiscard]] Body sent(const Update& update, NodeId peer) {
  const Body* found = nullptr;
  for (const Message& message : update.messages)
    if (message.peer == peer && std::holds_alternative<Body>(message.body)) found = &std::get<Body>(message.body);
  REQUIRE(found != nullptr);
  return *found;
}

}  // namespace lockstep::consensus::testing
