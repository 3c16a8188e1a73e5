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
constexpr std::uint64_t peace_us = 60'000'000;  ///< within which all has to be well again

constexpr auto later = [](const auto& one, const auto& other) {
  return std::pair(one.at_us, one.order) > std::pair(other.at_us, other.order);
};

}  // namespace

SimulatedCluster::SimulatedCluster(const SimulationOptions& options) : options_(options), random_(options.seed) {
  const std::size_t count = options.membership || chance(0.5) ? 5 : 3;
  network_us_ = 1 + below(8000);
  disk_us_ = 1 + below(chance(0.3) ? 60'000 : 8000);
  loss_ = chance(0.4) ? 0.02 + 0.002 * static_cast<double>(below(100)) : 0;
  doubling_ = options.reorder ? 0.05 : 0;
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

void SimulatedCluster::push(std::uint64_t at_us, What what, NodeId node, std::shared_ptr<Message> message) {
  events_.push_back({at_us, ++order_, what, node, node == 0 ? 0 : nodes_[node - 1]->life, std::move(message)});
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
  if (event.what == What::client) return client();
  if (event.what == What::chaos) return chaos();
  if (event.what == What::operate) {
    push(now_us_ + 20'000 + below(300'000), What::operate);
    return operate();
  }
  Node& node = *nodes_[event.node - 1];
  if (!node.up) return;
  if (event.what == What::message) {  // it may well have been sent to an earlier life
    if (std::holds_alternative<InstallRequest>(event.message->body))
      return push(now_us_ + below(50'000), What::fetched, node.id, event.message);
    return carry_out(node, node.engine->receive(now_ms(), *event.message, node.update));
  }
  if (event.life != node.life) return;
  switch (event.what) {
    case What::fetched:
      return carry_out(node, node.engine->receive(now_ms(), *event.message, node.update));
    case What::disk:
      return disk_event(node);
    case What::meddle:  // a leader that is not settled yet is asked for changes too
      return operate();
    case What::snapshot:
      return snapshot_event(node);
    case What::timer:
      if (now_ms() < node.engine->status().deadline_ms) return;
      node.armed_ms = 0;
      return carry_out(node, node.engine->timeout(now_ms(), node.update));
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
    carry_out(*node, first ? Result<void>{} : std::unexpected(first.error()));
    if (!node->up || !violation_.empty()) return;
    if (chance(0.2)) {
      node->engine->hint(now_ms(), node->update);
      carry_out(*node, {});
    }
  }
  push(now_us_ + (faults_ ? 1000 + below(12'000) : 50'000), What::client);
}

void SimulatedCluster::chaos() {
  if (!faults_) return;
  Node* target = nodes_[below(nodes_.size())].get();
  if (Node* const leading = leader(); leading != nullptr && chance(0.5)) target = leading;
  const std::uint64_t draw = below(100);
  if (draw < 30) {
    if (target->up && is_up(nodes_.size() - (nodes_.size() - 1) / 2 + (chance(0.2) ? 0 : 1))) {
      crash(*target);
      const bool others_whole =
          std::ranges::none_of(nodes_, [](const auto& node) { return node->recovery_target_index != 0; });
      const Index last = target->disk.last_index();
      if (options_.rot && others_whole && chance(0.3) && target->disk.rot(1 + below(5)) != 0) {
        target->recovery_target_index = last;
        ++figures_.recoveries;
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
  push(now_us_ + 20'000 + below(400'000), What::chaos);
}

/// What an operator may ask of a leader, at any moment: refusals are part of it.
void SimulatedCluster::operate() {
  if (!faults_) return;
  Node* const leading = leader();
  if (leading == nullptr) return;
  if (chance(0.2)) {
    if (leading->engine->transfer(now_ms(), chance(0.5) ? 0 : 1 + below(nodes_.size()), leading->update))
      ++figures_.transfers;
    return carry_out(*leading, {});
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
    if (chance(0.3) && leading->engine->catch_up(now_ms(), id, leading->update)) return carry_out(*leading, {});
    member->role = MemberRole::voter;
  } else {
    members.erase(member);
  }
  if (leading->engine->change_membership(now_ms(), members, leading->update)) ++figures_.changes;
  carry_out(*leading, {});
}

/// In peace the operator makes all nodes voters again, which takes that changes still go through.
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
    return carry_out(*leading, {});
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

void SimulatedCluster::make_peace() {
  faults_ = false;
  cut_.clear();
  loss_ = doubling_ = 0;
  for (auto& node : nodes_) {
    node->slow_us = 0;
    node->may_lead = true;
    if (!node->up) start(*node);
    if (node->up) node->engine->may_lead(true);
  }
}

/// Raft's log matching: two logs that have an entry of one term at one index are equal up to there.
void SimulatedCluster::check_matching() {
  for (auto& one : nodes_) {
    for (auto& other : nodes_) {
      if (other->id <= one->id || !one->up || !other->up) continue;
      Index index = std::min(one->log.last_index(), other->log.last_index());
      const Index first = std::max(one->log.first_index(), other->log.first_index());
      while (index >= first && one->log.at(index).term != other->log.at(index).term) --index;
      for (; index >= first; --index)
        if (one->log.at(index) != other->log.at(index))
          violate(fmt::format("the logs of nodes {} and {} differ at {} below an entry of one term", one->id, other->id,
                              index));
    }
  }
}

std::string SimulatedCluster::run() {
  boot();
  push(faults_begin_us, What::client);
  push(faults_begin_us + 200'000, What::chaos);
  push(faults_begin_us + 500'000, What::operate);
  for (std::uint64_t until_us = faults_begin_us; until_us <= faults_end_us && violation_.empty();
       until_us += 1'000'000) {
    run_until(until_us);
    check_matching();
  }
  make_peace();
  const std::uint64_t end_us = now_us_ + peace_us;
  const Index acknowledged = acknowledged_index_;
  const auto all_well = [&] {
    const Node* const leading = leader();
    if (leading == nullptr || !leading->engine->status().settled) return false;
    return std::ranges::all_of(nodes_, [&](const auto& node) {
      return is_voter(leading->engine->membership(), node->id) && node->applied > acknowledged &&
             node->applied + 1000 > leading->applied && !node->engine->status().recovering;
    });
  };
  // The client goes on for a while, so that what follows the faults is seen to work too.
  Index before = 0;
  while (now_us_ < end_us && violation_.empty()) {
    if (before == 0 && leader() != nullptr && leader()->engine->status().settled) before = leader()->applied + 50;
    if (before != 0 && leader() != nullptr && leader()->applied > before && all_well()) break;
    run_until(now_us_ + 50'000);
    restore_members();
  }
  check_matching();
  if (now_us_ >= end_us) violate("no convergence");
  figures_.terms = leader_of_.size();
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
    text += fmt::format("node {}: {} term {} of {} last {} durable {} committed {} applied {}{}{}{}, members", node->id,
                        roles[static_cast<std::size_t>(status.role)], status.term, status.leader, status.last_index,
                        status.durable_index, status.commit_index, node->applied, status.settled ? " settled" : "",
                        status.installing ? " installing" : "", status.recovering ? " limbo" : "");
    for (const Member& member : node->engine->membership())
      text += fmt::format(" {}{}", member.id, member.role == MemberRole::voter ? "v" : "l");
    text += '\n';
  }
  return text;
}

}  // namespace lockstep::consensus::testing
