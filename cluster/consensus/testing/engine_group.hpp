// SPDX-License-Identifier: Apache-2.0
#pragma once

/// A group of Raft engines for scripted tests. Messages arrive instantly and in order unless dropped. Writes are
/// instantly durable unless hold_disk() is set. The test controls time and elections.

#include <algorithm>
#include <cstdint>
#include <deque>
#include <functional>
#include <map>
#include <set>

#include "cluster/consensus/testing/engine_mutants.hpp"
#include "cluster/consensus/testing/lone_engine.hpp"

namespace lockstep::consensus::testing {

class EngineGroup {
 public:
  explicit EngineGroup(const RaftRules& rules, WrapEngine wrap = {}) : rules_(rules), wrap_(std::move(wrap)) {}

  void add(NodeId id, StoredState state) {
    nodes_[id].disk = std::move(state);
    restart(id);
  }
  void restart(NodeId id) {
    Node& node = nodes_.at(id);
    auto made = make_raft_engine(options_of(id, rules_));
    REQUIRE_MESSAGE(made, made.error().message);
    node.engine = wrap_ ? wrap_(std::move(*made)) : std::move(*made);
    node.applied = 0;
    node.log.clear();
    REQUIRE(node.engine->start(now_ms_, node.disk, node.update));
    process_update(id);
    deliver();
  }

  [[nodiscard]] Engine& operator[](NodeId id) { return *nodes_.at(id).engine; }
  [[nodiscard]] std::uint64_t now_ms() const { return now_ms_; }
  [[nodiscard]] bool leads(NodeId id) { return (*this)[id].status().role == Role::leader; }
  [[nodiscard]] bool has_leader() {
    return std::ranges::any_of(nodes_, [&](const auto& node) { return leads(node.first); });
  }

  /// Drops messages between two nodes in both directions.
  void cut(NodeId one, NodeId other) { cut_.insert({one, other}), cut_.insert({other, one}); }
  void heal(NodeId one, NodeId other) { cut_.erase({one, other}), cut_.erase({other, one}); }
  /// Drops messages for which `lost` returns true.
  void lose(std::function<bool(NodeId from, const Message&)> lost) { lost_ = std::move(lost); }
  void hold_disk(NodeId id, bool held) { nodes_.at(id).held = held; }
  /// Limits the entries per AppendRequest delivered to `id`, to simulate backpressure.
  void shorten(NodeId id, std::size_t limit) { nodes_.at(id).max_entries = limit; }

  Result<Index> submit(NodeId id, std::uint64_t batch) {
    Descriptor descriptor;
    descriptor.batch = batch;
    return run(id, (*this)[id].submit(now_ms_, {&descriptor, 1}, nodes_.at(id).update));
  }
  Result<Index> change(NodeId id, const Membership& membership) {
    return run(id, (*this)[id].change_membership(now_ms_, membership, nodes_.at(id).update));
  }
  Result<void> transfer(NodeId id, NodeId to) {
    const auto done = (*this)[id].transfer(now_ms_, to, nodes_.at(id).update);
    process_update(id);
    deliver();
    return done;
  }

  /// Makes node `id` the leader by firing its election timer up to eight times. No other node's timer fires.
  void elect(NodeId id) { REQUIRE(campaign(id)); }
  bool campaign(NodeId id) {
    for (int i = 0; i < 8 && !leads(id); ++i) timeout(id);
    return leads(id);
  }
  /// Advances time and fires the timers of all nodes.
  void pass(std::uint64_t ms) {
    const std::uint64_t end_ms = now_ms_ + ms;
    for (;;) {
      const auto next = std::ranges::min_element(
          nodes_, {}, [](const auto& node) { return node.second.engine->status().deadline_ms; });
      if (next->second.engine->status().deadline_ms > end_ms) break;
      timeout(next->first);
    }
    now_ms_ = end_ms;
  }

  /// Returns true if two nodes applied different entries at the same index.
  [[nodiscard]] bool diverged() const { return diverged_; }
  /// Returns true if any term had two leaders.
  [[nodiscard]] bool has_two_leaders() const { return two_leaders_; }

 private:
  struct Node {
    StoredState disk;
    std::unique_ptr<Engine> engine;
    Update update;
    std::vector<Entry> log;
    Index applied = 0;
    bool held = false;
    std::size_t max_entries = SIZE_MAX;
  };

  Result<Index> run(NodeId id, Result<Index> done) {
    process_update(id);
    deliver();
    return done;
  }

  void timeout(NodeId id) {
    now_ms_ = std::max(now_ms_, (*this)[id].status().deadline_ms);
    REQUIRE((*this)[id].timeout(now_ms_, nodes_.at(id).update));
    process_update(id);
    deliver();
  }

  void process_update(NodeId id) {
    Node& node = nodes_.at(id);
    if (node.log.empty()) node.log = node.disk.entries;
    const Status& status = node.engine->status();
    if (status.role == Role::leader && leader_of_.emplace(status.term, id).first->second != id) two_leaders_ = true;
    const Update update = std::exchange(node.update, {});
    if (update.vote) node.disk.vote = *update.vote;
    Ticket durable = 0;
    for (const Append& append : update.appends) {
      const auto replace = [&](std::vector<Entry>& log) {
        log.resize(append.first_index - 1);
        log.append_range(append.entries);
      };
      replace(node.log);
      if (node.held) continue;
      replace(node.disk.entries);
      durable = append.ticket;
    }
    for (const Message& message : update.messages) wire_.push_back({id, message});
    if (durable != 0) {
      REQUIRE(node.engine->persisted(now_ms_, durable, node.update));
      process_update(id);
    }
    apply(id);
  }

  void apply(NodeId id) {
    Node& node = nodes_.at(id);
    if (node.applied >= node.engine->status().commit_index) return;
    while (node.applied < node.engine->status().commit_index) {
      const Entry& entry = node.log.at(node.applied++);
      const auto [known, first] = history_.emplace(node.applied, entry);
      diverged_ = diverged_ || known->second != entry;
    }
    REQUIRE(node.engine->applied(now_ms_, node.applied, node.update));
    process_update(id);
  }

  void deliver() {
    while (!wire_.empty()) {
      auto [from, message] = std::move(wire_.front());
      wire_.pop_front();
      const NodeId to = message.peer;
      if (!nodes_.contains(to) || cut_.contains({from, to}) || (lost_ && lost_(from, message))) continue;
      message.peer = from;
      if (auto* const request = std::get_if<AppendRequest>(&message.body))
        request->entries.resize(std::min(request->entries.size(), nodes_.at(to).max_entries));
      REQUIRE(nodes_.at(to).engine->receive(now_ms_, std::move(message), nodes_.at(to).update));
      process_update(to);
    }
  }

  RaftRules rules_;
  WrapEngine wrap_;
  std::uint64_t now_ms_ = 0;
  std::map<NodeId, Node> nodes_;
  std::deque<std::pair<NodeId, Message>> wire_;
  std::set<std::pair<NodeId, NodeId>> cut_;
  std::function<bool(NodeId, const Message&)> lost_;
  std::map<Index, Entry> history_;
  bool diverged_ = false;
  std::map<Term, NodeId> leader_of_;
  bool two_leaders_ = false;
};

}  // namespace lockstep::consensus::testing
