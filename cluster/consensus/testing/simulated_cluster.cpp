// SPDX-License-Identifier: Apache-2.0
#include "cluster/consensus/testing/simulated_cluster.hpp"

#include <fmt/format.h>

#include <algorithm>
#include <array>

namespace lockstep::consensus::testing {

namespace {

constexpr std::uint64_t faults_begin_us = 1'000'000;
constexpr std::uint64_t faults_end_us = 20'000'000;
constexpr std::uint64_t convergence_timeout_us = 60'000'000;  ///< Time allowed to converge after faults stop.

}  // namespace

SimulatedCluster::SimulatedCluster(const SimulationOptions& options) : world_(options) {
  for (NodeId id = 1; id <= world_.node_count; ++id) nodes_.push_back(std::make_unique<SimulatedNode>(world_, id));
}

void SimulatedCluster::boot() {
  Membership members;
  for (NodeId id = 1; id <= nodes_.size(); ++id) members.push_back({id, fmt::format("node-{}", id), MemberRole::voter});
  for (auto& node : nodes_) {
    node->disk.format(bootstrap_state(members));
    node->start();
  }
}

void SimulatedCluster::run_until(std::uint64_t until_us) {
  while (const auto event = world_.pop(until_us)) {
    switch (event->kind) {
      case SimulationEvent::client:
        client();
        break;
      case SimulationEvent::chaos:
        chaos();
        break;
      case SimulationEvent::operate:
        world_.push({world_.now_us + 20'000 + world_.below(300'000), SimulationEvent::operate});
        operate();
        break;
      case SimulationEvent::operate_after_election:  // Tests transfers and membership changes just after an election.
        if (nodes_[event->node - 1]->is_current(*event)) operate();
        break;
      default:
        nodes_[event->node - 1]->handle(*event);
    }
  }
}

void SimulatedCluster::client() {
  for (auto& node : nodes_) {
    if (!node->up || node->engine->status().role != Role::leader || node->engine->status().transferring_to != 0)
      continue;
    std::vector<Descriptor> batches(1 + world_.below(4));
    for (Descriptor& descriptor : batches) descriptor.batch = next_batch_++;
    const Term term = node->engine->status().term;
    auto first = node->engine->submit(world_.now_ms(), batches, node->update);
    if (first)
      for (Index index = *first; const Descriptor& descriptor : batches)
        node->submitted[index++] = {term, descriptor.batch};
    node->process_update(first ? Result<void>{} : std::unexpected(first.error()));
    if (!node->up || !world_.ok()) return;
    if (world_.chance(0.2)) {
      node->engine->hint(world_.now_ms(), node->update);
      node->process_update({});
    }
  }
  world_.push({world_.now_us + (faults_ ? 1000 + world_.below(12'000) : 50'000), SimulationEvent::client});
}

void SimulatedCluster::chaos() {
  if (!faults_) return;
  SimulatedNode* target = nodes_[world_.below(nodes_.size())].get();
  if (SimulatedNode* const leading = leader(); leading != nullptr && world_.chance(0.5)) target = leading;
  const std::uint64_t draw = world_.below(100);
  if (draw < 30) {
    if (target->up && is_up(nodes_.size() - (nodes_.size() - 1) / 2 + (world_.chance(0.2) ? 0 : 1))) {
      target->crash();
      report_gone(target->id);
      const bool others_intact =
          std::ranges::none_of(nodes_, [](const auto& node) { return node->recovery_target_index != 0; });
      const Index last = target->disk.last_index();
      if (world_.options.lose_tail && others_intact && world_.chance(0.3) &&
          target->disk.lose_tail(1 + world_.below(5)) != 0) {
        target->recovery_target_index = last;
        ++world_.stats.recoveries;
      }
    }
  } else if (draw < 55) {
    for (auto& node : nodes_)
      if (!node->up && world_.chance(0.7)) node->start();
  } else if (draw < 72) {
    if (world_.chance(0.3)) {
      world_.cut.insert({1 + world_.below(nodes_.size()), 1 + world_.below(nodes_.size())});
    } else {
      world_.cut.clear();
      const std::uint64_t side =
          world_.chance(0.5) ? 1U << (target->id - 1) : 1 + world_.below((1U << nodes_.size()) - 2);
      for (const auto& one : nodes_)
        for (const auto& other : nodes_)
          if (((side >> (one->id - 1)) & 1) != ((side >> (other->id - 1)) & 1)) world_.cut.insert({one->id, other->id});
    }
  } else if (draw < 80) {
    world_.cut.clear();
  } else if (draw < 84) {
    report_gone(target->id);
  } else if (draw < 96) {
    target->slow_us = world_.chance(0.5) ? world_.below(800'000) : 0;
  } else if (target->up) {
    target->may_lead = !target->may_lead;
    target->engine->may_lead(target->may_lead);
  }
  world_.push({world_.now_us + 20'000 + world_.below(400'000), SimulationEvent::chaos});
}

/// Tells most nodes that the process of `gone` has ended, whether or not it has.
void SimulatedCluster::report_gone(NodeId gone) {
  for (auto& node : nodes_) {
    if (!node->up || world_.chance(0.2)) continue;
    node->engine->leader_gone(world_.now_ms(), gone);
    node->process_update({});
  }
}

/// Requests a random leadership transfer or membership change. The leader is allowed to reject it.
void SimulatedCluster::operate() {
  if (!faults_) return;
  SimulatedNode* const leading = leader();
  if (leading == nullptr) return;
  if (world_.chance(0.2)) {
    if (leading->engine->transfer(world_.now_ms(), world_.chance(0.5) ? 0 : 1 + world_.below(nodes_.size()),
                                  leading->update))
      ++world_.stats.transfers;
    return leading->process_update({});
  }
  if (!world_.options.membership) return;
  const NodeId id = 1 + world_.below(nodes_.size());
  Membership members = leading->engine->membership();
  const auto member = std::ranges::find(members, id, &Member::id);
  if (member == members.end()) {
    members.push_back({id, fmt::format("node-{}", id), MemberRole::learner});
  } else if (member->role == MemberRole::voter) {
    if (voter_count(members) <= 3) return;
    member->role = MemberRole::learner;
  } else if (world_.chance(0.7)) {
    if (world_.chance(0.3) && leading->engine->catch_up(world_.now_ms(), id, leading->update))
      return leading->process_update({});
    member->role = MemberRole::voter;
  } else {
    members.erase(member);
  }
  if (leading->engine->change_membership(world_.now_ms(), members, leading->update)) ++world_.stats.changes;
  leading->process_update({});
}

/// Adds or promotes one node that is not a voter, to check that membership changes still work after faults stop.
void SimulatedCluster::restore_members() {
  SimulatedNode* const leading = leader();
  if (leading == nullptr || !leading->engine->status().settled) return;
  Membership members = leading->engine->membership();
  for (NodeId id = 1; id <= nodes_.size(); ++id) {
    const auto member = std::ranges::find(members, id, &Member::id);
    if (member != members.end() && member->role == MemberRole::voter) continue;
    if (member == members.end())
      members.push_back({id, fmt::format("node-{}", id), MemberRole::learner});
    else
      member->role = MemberRole::voter;
    (void)leading->engine->change_membership(world_.now_ms(), members, leading->update);
    return leading->process_update({});
  }
}

SimulatedNode* SimulatedCluster::leader() {
  SimulatedNode* best = nullptr;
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
  world_.cut.clear();
  world_.loss = world_.duplication = 0;
  for (auto& node : nodes_) {
    node->slow_us = 0;
    node->may_lead = true;
    if (!node->up) node->start();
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
          world_.violate(
              fmt::format("log matching violated: nodes {} and {} differ at index {}", one->id, other->id, index));
    }
  }
}

std::string SimulatedCluster::run() {
  boot();
  world_.push({faults_begin_us, SimulationEvent::client});
  world_.push({faults_begin_us + 200'000, SimulationEvent::chaos});
  world_.push({faults_begin_us + 500'000, SimulationEvent::operate});
  for (std::uint64_t until_us = faults_begin_us; until_us <= faults_end_us && world_.ok(); until_us += 1'000'000) {
    run_until(until_us);
    check_matching();
  }
  stop_faults();
  const std::uint64_t end_us = world_.now_us + convergence_timeout_us;
  const Index acknowledged = world_.acknowledged_index;
  const auto converged = [&] {
    const SimulatedNode* const leading = leader();
    if (leading == nullptr || !leading->engine->status().settled) return false;
    return std::ranges::all_of(nodes_, [&](const auto& node) {
      return is_voter(leading->engine->membership(), node->id) && node->applied > acknowledged &&
             node->applied + 1000 > leading->applied && !node->engine->status().recovering;
    });
  };
  // Wait until all nodes have caught up and the leader has applied 50 more entries, which shows continued progress.
  Index before = 0;
  while (world_.now_us < end_us && world_.ok()) {
    if (before == 0 && leader() != nullptr && leader()->engine->status().settled) before = leader()->applied + 50;
    if (before != 0 && leader() != nullptr && leader()->applied > before && converged()) break;
    run_until(world_.now_us + 50'000);
    restore_members();
  }
  check_matching();
  if (world_.now_us >= end_us) world_.violate("cluster did not converge after fault injection stopped");
  world_.stats.terms = world_.leader_of.size();
  return world_.violation;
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
