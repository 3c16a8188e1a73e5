// SPDX-License-Identifier: Apache-2.0
#include "consensus/testing/simulated_cluster.hpp"

#include <fmt/format.h>

#include <algorithm>
#include <utility>

#include "consensus/testing/simulated_node.hpp"

namespace lockstep::consensus::testing {

namespace {

constexpr std::uint64_t faults_begin_us = 1'000'000;
constexpr std::uint64_t faults_end_us = 20'000'000;
constexpr std::uint64_t convergence_timeout_us = 60'000'000;  ///< Time allowed to converge after faults stop.

constexpr auto later = [](const auto& one, const auto& other) {
  return std::pair(one.at_us, one.order) > std::pair(other.at_us, other.order);
};

}  // namespace

SimulatedCluster::SimulatedCluster(const SimulationOptions& options) : options_(options), random_(options.seed) {
  const std::size_t count = options.membership || chance(0.5) ? 5 : 3;
  network_us_ = 1 + below(8000);
  disk_us_ = 1 + below(chance(0.3) ? 60'000 : 8000);
  loss_ = chance(0.4) ? 0.02 + 0.002 * static_cast<double>(below(100)) : 0;
  duplication_ = options.reorder ? 0.05 : 0;
  pre_vote_ = chance(0.7);
  if (chance(0.3)) in_flight_entries_ = 2 + static_cast<std::uint32_t>(below(30));
  if (options.snapshots) snapshot_every_ = 20 + below(100), trailing_ = below(40);
  for (NodeId id = 1; id <= count; ++id) {
    nodes_.push_back(std::make_unique<Node>());
    nodes_.back()->id = id;
  }
}

SimulatedCluster::~SimulatedCluster() = default;

bool SimulatedCluster::chance(double probability) {
  constexpr double unit = 1.0 / 9007199254740992.0;  // 2^-53
  return static_cast<double>(random_() >> 11) * unit < probability;
}

void SimulatedCluster::violate(std::string text) {
  if (violation_.empty()) violation_ = fmt::format("after {} ms: {}", now_ms(), text);
}

void SimulatedCluster::push(std::uint64_t at_us, EventKind what, NodeId node, std::shared_ptr<Message> message) {
  events_.push_back({at_us, ++order_, what, node, node == 0 ? 0 : nodes_[node - 1]->incarnation, std::move(message)});
  std::ranges::push_heap(events_, later);
}

void SimulatedCluster::run_until(std::uint64_t until_us) {
  while (!events_.empty() && events_.front().at_us <= until_us && violation_.empty()) {
    std::ranges::pop_heap(events_, later);
    const Event event = std::move(events_.back());
    events_.pop_back();
    now_us_ = event.at_us;
    run_event(event);
  }
  now_us_ = std::max(now_us_, until_us);
}

void SimulatedCluster::run_event(const Event& event) {
  if (event.what == EventKind::client) return client();
  if (event.what == EventKind::chaos) return chaos();
  if (event.what == EventKind::operate) {
    push(now_us_ + 20'000 + below(300'000), EventKind::operate);
    return operate();
  }
  Node& node = *nodes_[event.node - 1];
  if (!node.up) return;
  if (event.what == EventKind::message) {  // Unlike other events, messages survive a restart of their target.
    if (std::holds_alternative<InstallRequest>(event.message->body))
      return push(now_us_ + below(50'000), EventKind::fetched, node.id, event.message);
    return process_update(node, node.engine->receive(now_ms(), *event.message, node.update));
  }
  if (event.incarnation != node.incarnation) return;
  switch (event.what) {
    case EventKind::fetched:
      return process_update(node, node.engine->receive(now_ms(), *event.message, node.update));
    case EventKind::disk:
      return disk_event(node);
    case EventKind::operate_after_election:  // Tests transfers and membership changes just after an election.
      return operate();
    case EventKind::snapshot:
      return snapshot_event(node);
    case EventKind::timer:
      if (now_ms() < node.engine->status().deadline_ms) return;
      node.armed_ms = 0;
      return process_update(node, node.engine->timeout(now_ms(), node.update));
    default:
      return;
  }
}

void SimulatedCluster::client() {
  for (auto& node : nodes_) {
    if (!node->up || node->engine->status().role != Role::leader || node->engine->status().transferring_to != 0)
      continue;
    std::vector<Descriptor> batches(1 + below(4));
    for (Descriptor& descriptor : batches) descriptor.batch = next_batch_++;
    const Term term = node->engine->status().term;
    auto first = node->engine->submit(now_ms(), batches, node->update);
    if (first)
      for (Index index = *first; const Descriptor& descriptor : batches)
        node->submitted[index++] = {term, descriptor.batch};
    process_update(*node, first ? Result<void>{} : std::unexpected(first.error()));
    if (!node->up || !violation_.empty()) return;
    if (chance(0.2)) {
      node->engine->hint(now_ms(), node->update);
      process_update(*node, {});
    }
  }
  push(now_us_ + (faults_ ? 1000 + below(12'000) : 50'000), EventKind::client);
}

void SimulatedCluster::chaos() {
  if (!faults_) return;
  Node* target = nodes_[below(nodes_.size())].get();
  if (Node* const leading = leader(); leading != nullptr && chance(0.5)) target = leading;
  const std::uint64_t draw = below(100);
  if (draw < 30) {
    if (target->up && is_up(nodes_.size() - (nodes_.size() - 1) / 2 + (chance(0.2) ? 0 : 1))) {
      crash(*target);
      const bool others_intact =
          std::ranges::none_of(nodes_, [](const auto& node) { return node->recovery_target_index != 0; });
      const Index last = target->disk.last_index();
      if (options_.lose_tail && others_intact && chance(0.3) && target->disk.lose_tail(1 + below(5)) != 0) {
        target->recovery_target_index = last;
        ++stats_.recoveries;
      }
    }
  } else if (draw < 55) {
    for (auto& node : nodes_)
      if (!node->up && chance(0.7)) start(*node);
  } else if (draw < 72) {
    if (chance(0.3)) {
      cut_.insert({1 + below(nodes_.size()), 1 + below(nodes_.size())});
    } else {
      cut_.clear();
      const std::uint64_t side = chance(0.5) ? 1U << (target->id - 1) : 1 + below((1U << nodes_.size()) - 2);
      for (const auto& one : nodes_)
        for (const auto& other : nodes_)
          if (((side >> (one->id - 1)) & 1) != ((side >> (other->id - 1)) & 1)) cut_.insert({one->id, other->id});
    }
  } else if (draw < 80) {
    cut_.clear();
  } else if (draw < 96) {
    target->slow_us = chance(0.5) ? below(800'000) : 0;
  } else if (target->up) {
    target->may_lead = !target->may_lead;
    target->engine->may_lead(target->may_lead);
  }
  push(now_us_ + 20'000 + below(400'000), EventKind::chaos);
}

/// Requests a random leadership transfer or membership change. The leader is allowed to reject it.
void SimulatedCluster::operate() {
  if (!faults_) return;
  Node* const leading = leader();
  if (leading == nullptr) return;
  if (chance(0.2)) {
    if (leading->engine->transfer(now_ms(), chance(0.5) ? 0 : 1 + below(nodes_.size()), leading->update))
      ++stats_.transfers;
    return process_update(*leading, {});
  }
  if (!options_.membership) return;
  const NodeId id = 1 + below(nodes_.size());
  Membership members = leading->engine->membership();
  const auto member = std::ranges::find(members, id, &Member::id);
  if (member == members.end()) {
    members.push_back({id, fmt::format("node-{}", id), MemberRole::learner});
  } else if (member->role == MemberRole::voter) {
    if (voter_count(members) <= 3) return;
    member->role = MemberRole::learner;
  } else if (chance(0.7)) {
    if (chance(0.3) && leading->engine->catch_up(now_ms(), id, leading->update)) return process_update(*leading, {});
    member->role = MemberRole::voter;
  } else {
    members.erase(member);
  }
  if (leading->engine->change_membership(now_ms(), members, leading->update)) ++stats_.changes;
  process_update(*leading, {});
}

/// Adds or promotes one node that is not a voter, to check that membership changes still work after faults stop.
void SimulatedCluster::restore_members() {
  Node* const leading = leader();
  if (leading == nullptr || !leading->engine->status().settled) return;
  Membership members = leading->engine->membership();
  for (NodeId id = 1; id <= nodes_.size(); ++id) {
    const auto member = std::ranges::find(members, id, &Member::id);
    if (member != members.end() && member->role == MemberRole::voter) continue;
    if (member == members.end())
      members.push_back({id, fmt::format("node-{}", id), MemberRole::learner});
    else
      member->role = MemberRole::voter;
    (void)leading->engine->change_membership(now_ms(), members, leading->update);
    return process_update(*leading, {});
  }
}

SimulatedCluster::Node* SimulatedCluster::leader() {
  Node* best = nullptr;
  for (auto& node : nodes_)
    if (node->up && node->engine->status().role == Role::leader &&
        (best == nullptr || node->engine->status().term > best->engine->status().term))
      best = node.get();
  return best;
}

bool SimulatedCluster::is_up(std::size_t count) const {
  return static_cast<std::size_t>(std::ranges::count_if(nodes_, [](const auto& node) { return node->up; })) >= count;
}

void SimulatedCluster::stop_faults() {
  faults_ = false;
  cut_.clear();
  loss_ = duplication_ = 0;
  for (auto& node : nodes_) {
    node->slow_us = 0;
    node->may_lead = true;
    if (!node->up) start(*node);
    if (node->up) node->engine->may_lead(true);
  }
}

/// Checks Raft's log matching property: logs with the same term at an index are identical up to that index.
void SimulatedCluster::check_matching() {
  for (auto& one : nodes_) {
    for (auto& other : nodes_) {
      if (other->id <= one->id || !one->up || !other->up) continue;
      Index index = std::min(one->log.last_index(), other->log.last_index());
      const Index first = std::max(one->log.first_index(), other->log.first_index());
      while (index >= first && one->log.at(index).term != other->log.at(index).term) --index;
      for (; index >= first; --index)
        if (one->log.at(index) != other->log.at(index))
          violate(fmt::format("log matching violated: nodes {} and {} differ at index {}", one->id, other->id, index));
    }
  }
}

std::string SimulatedCluster::run() {
  boot();
  push(faults_begin_us, EventKind::client);
  push(faults_begin_us + 200'000, EventKind::chaos);
  push(faults_begin_us + 500'000, EventKind::operate);
  for (std::uint64_t until_us = faults_begin_us; until_us <= faults_end_us && violation_.empty();
       until_us += 1'000'000) {
    run_until(until_us);
    check_matching();
  }
  stop_faults();
  const std::uint64_t end_us = now_us_ + convergence_timeout_us;
  const Index acknowledged = acknowledged_index_;
  const auto converged = [&] {
    const Node* const leading = leader();
    if (leading == nullptr || !leading->engine->status().settled) return false;
    return std::ranges::all_of(nodes_, [&](const auto& node) {
      return is_voter(leading->engine->membership(), node->id) && node->applied > acknowledged &&
             node->applied + 1000 > leading->applied && !node->engine->status().recovering;
    });
  };
  // Wait until all nodes have caught up and the leader has applied 50 more entries, which shows continued progress.
  Index before = 0;
  while (now_us_ < end_us && violation_.empty()) {
    if (before == 0 && leader() != nullptr && leader()->engine->status().settled) before = leader()->applied + 50;
    if (before != 0 && leader() != nullptr && leader()->applied > before && converged()) break;
    run_until(now_us_ + 50'000);
    restore_members();
  }
  check_matching();
  if (now_us_ >= end_us) violate("cluster did not converge after fault injection stopped");
  stats_.terms = leader_of_.size();
  return violation_;
}

std::string SimulatedCluster::describe() const {
  std::string text;
  for (const auto& node : nodes_) {
    if (!node->up) {
      text += fmt::format("node {}: down\n", node->id);
      continue;
    }
    const Status& status = node->engine->status();
    constexpr std::array roles{"follower", "candidate", "leader"};
    text +=
        fmt::format("node {}: {} term {} leader {} last {} durable {} committed {} applied {}{}{}{}, members", node->id,
                    roles[static_cast<std::size_t>(status.role)], status.term, status.leader, status.last_index,
                    status.durable_index, status.commit_index, node->applied, status.settled ? " settled" : "",
                    status.installing ? " installing" : "", status.recovering ? " recovering" : "");
    for (const Member& member : node->engine->membership())
      text += fmt::format(" {}{}", member.id, member.role == MemberRole::voter ? "v" : "l");
    text += '\n';
  }
  return text;
}

}  // namespace lockstep::consensus::testing
