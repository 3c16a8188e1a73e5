// SPDX-License-Identifier: Apache-2.0
#include "consensus/testing/simulated_node.hpp"

#include <fmt/format.h>

#include <algorithm>
#include <cstring>
#include <utility>

namespace lockstep::consensus::testing {

namespace {

constexpr std::uint64_t election_timeout_ms = 150;

std::uint64_t chained(std::uint64_t chain, const Entry& entry) {
  struct Link {
    std::uint64_t chain;
    Term term;
    std::uint64_t kind;
    Descriptor descriptor;
  };
  const Link link{chain, entry.term, static_cast<std::uint64_t>(entry.kind), entry.descriptor};
  std::uint64_t hash = xxh3_64(object_bytes(link));
  for (const Member& member : entry.membership)
    hash = hash * 31 + member.id * 3 + static_cast<std::uint64_t>(member.role);
  return hash;
}

std::uint64_t chain_in(const Snapshot& snapshot) {
  std::uint64_t chain = 0;
  std::memcpy(&chain, snapshot.manifest.data(), sizeof(chain));
  return chain;
}

}  // namespace

void SimulatedCluster::boot() {
  Membership members;
  for (NodeId id = 1; id <= nodes_.size(); ++id) members.push_back({id, fmt::format("node-{}", id), MemberRole::voter});
  for (auto& node : nodes_) {
    node->disk.format(bootstrap_state(members));
    start(*node);
  }
}

void SimulatedCluster::start(Node& node) {
  RaftOptions options;
  options.id = node.id;
  options.address = fmt::format("node-{}", node.id);
  options.seed = static_cast<std::uint32_t>(random_());
  options.election_timeout_ms = election_timeout_ms;
  options.heartbeat_ms = 20;
  options.install_timeout_ms = 1000;
  options.in_flight_entries = in_flight_entries_;
  options.pre_vote = pre_vote_;
  options.rules = options_.rules;
  auto engine = make_raft_engine(options);
  if (!engine) return violate(engine.error().message);
  node.engine = std::move(*engine);
  node.up = true;
  ++node.incarnation;
  node.armed_ms = 0;
  node.seen_commit = node.seen_role_term = 0;
  StoredState state = node.disk.read();
  state.recovery_target_index = node.recovery_target_index;
  node.log.reset(state.first_index);
  node.log.replace_from(state.first_index, state.entries);
  node.memberships.clear();
  if (state.snapshot)
    node.memberships.emplace_back(state.snapshot->mark.membership_index, state.snapshot->mark.membership);
  note_memberships(node, state.first_index, state.entries);
  node.applied = state.snapshot ? state.snapshot->mark.index : 0;
  node.chain = state.snapshot ? chain_in(*state.snapshot) : 0;
  node.engine->may_lead(node.may_lead);
  process_update(node, node.engine->start(now_ms(), std::move(state), node.update));
}

void SimulatedCluster::crash(Node& node) {
  ++stats_.crashes;
  node.up = false;
  ++node.incarnation;
  node.recovery_target_index = node.engine->status().recovering ? node.recovery_target_index : 0;
  node.disk.crash(random_);
  node.disk_busy_until_us = 0;
  if (!node.disk.fault().empty()) violate(fmt::format("node {}: {}", node.id, node.disk.fault()));
  node.engine.reset();
  node.update.clear();
  node.outbox.clear();
  node.pending_snapshot.reset();
  node.submitted.clear();
}

/// Performs the actions in the node's pending Update, in order.
void SimulatedCluster::process_update(Node& node, Result<void> done) {
  if (!done) return violate(fmt::format("node {}: {}", node.id, done.error().message));
  Update update = std::exchange(node.update, {});
  const auto write = [&](auto what) {
    node.disk_busy_until_us = std::max(node.disk_busy_until_us, now_us_ + 100 + below(disk_us_) + node.slow_us);
    node.disk.begin(node.disk_busy_until_us, std::move(what));
    push(node.disk_busy_until_us, EventKind::disk, node.id);
  };
  if (update.vote) write(*update.vote);
  for (Append& append : update.appends) {
    if (append.first_index > node.log.last_index() + 1) node.log.reset(append.first_index);
    node.log.replace_from(append.first_index, append.entries);
    while (!node.memberships.empty() && node.memberships.back().first >= append.first_index)
      node.memberships.pop_back();
    note_memberships(node, append.first_index, append.entries);
    write(std::move(append));
  }
  if (update.install) {
    node.log.reset(update.install->mark.index + 1);
    node.memberships = {{update.install->mark.membership_index, update.install->mark.membership}};
    node.pending_snapshot.reset();
    write(std::move(*update.install));
  }
  for (Message& message : update.messages) send(node, std::move(message));
  check_status(node);
  if (const std::uint64_t deadline = node.engine->status().deadline_ms; deadline != node.armed_ms) {
    node.armed_ms = deadline;
    push(std::max(deadline * 1000, now_us_ + 1000), EventKind::timer, node.id);
  }
  apply(node);
}

void SimulatedCluster::note_memberships(Node& node, Index first, std::span<const Entry> entries) {
  for (Index index = first; const Entry& entry : entries) {
    const bool newer = node.memberships.empty() || node.memberships.back().first < index;
    if (entry.kind == EntryKind::membership && newer) node.memberships.emplace_back(index, entry.membership);
    ++index;
  }
}

void SimulatedCluster::check_status(Node& node) {
  const Status& status = node.engine->status();
  if (!status.installing && !node.memberships.empty() && node.engine->membership() != node.memberships.back().second)
    violate(fmt::format("node {}: active membership differs from the latest in its log", node.id));
  if (status.commit_index < node.seen_commit)
    violate(
        fmt::format("node {}: commit index decreased from {} to {}", node.id, node.seen_commit, status.commit_index));
  node.seen_commit = status.commit_index;
  if (status.durable_index > node.disk.last_index())
    violate(fmt::format("node {}: durable index is {} but the log on disk ends at {}", node.id, status.durable_index,
                        node.disk.last_index()));
  if (status.role != Role::leader) return;
  if (std::exchange(node.seen_role_term, status.term) != status.term && chance(0.5))
    push(now_us_ + below(3000), EventKind::operate_after_election, node.id);
  const auto [known, first] = leader_of_.emplace(status.term, node.id);
  if (known->second != node.id)
    violate(fmt::format("nodes {} and {} are both leaders in term {}", known->second, node.id, status.term));
}

void SimulatedCluster::apply(Node& node) {
  const Index before = node.applied;
  while (violation_.empty() && !node.engine->status().installing && node.applied < node.engine->status().commit_index) {
    const Index index = node.applied + 1;
    if (!node.log.holds(index)) return violate(fmt::format("node {}: committed entry {} is missing", node.id, index));
    const Entry& entry = node.log.at(index);
    node.applied = index;
    node.chain = chained(node.chain, entry);
    const auto [known, first] = history_.emplace(index, node.chain);
    if (known->second != node.chain)
      return violate(fmt::format("node {}: applied a conflicting entry at index {}", node.id, index));
    if (const auto mine = node.submitted.find(index); mine != node.submitted.end()) {
      if (mine->second.term == entry.term && mine->second.batch == entry.descriptor.batch) {
        ++stats_.acknowledged;
        acknowledged_index_ = std::max(acknowledged_index_, index);
      }
      node.submitted.erase(mine);
    }
  }
  if (node.applied == before || !violation_.empty()) return;
  process_update(node, node.engine->applied(now_ms(), node.applied, node.update));
  if (node.up) take_snapshot(node);
}

void SimulatedCluster::take_snapshot(Node& node) {
  const Index last = node.disk.snapshot() ? node.disk.snapshot()->mark.index : 0;
  if (snapshot_every_ == 0 || node.pending_snapshot || node.engine->status().installing ||
      node.applied < last + snapshot_every_)
    return;
  node.pending_snapshot = Node::PendingSnapshot{node.applied, node.chain};
  push(now_us_ + 500 + 2 * below(disk_us_), EventKind::snapshot, node.id);
}

void SimulatedCluster::snapshot_event(Node& node) {
  const Index last = node.disk.snapshot() ? node.disk.snapshot()->mark.index : 0;
  if (!node.pending_snapshot || node.pending_snapshot->index <= last) return node.pending_snapshot.reset();
  auto mark = node.engine->mark(node.pending_snapshot->index);
  if (!mark && mark.error().code == ErrorCode::busy)
    return push(now_us_ + 500 + disk_us_, EventKind::snapshot, node.id);
  if (!mark) return violate(mark.error().message);
  ++stats_.snapshots;
  Snapshot snapshot{std::move(*mark), std::vector<std::byte>(sizeof(node.chain))};
  std::memcpy(snapshot.manifest.data(), &node.pending_snapshot->chain, sizeof(node.chain));
  node.pending_snapshot.reset();
  node.disk.keep(snapshot, trailing_);
  process_update(node, node.engine->snapshot_taken(now_ms(), std::move(snapshot), trailing_, node.update));
}

void SimulatedCluster::disk_event(Node& node) {
  while (node.up && violation_.empty() && node.disk.is_done(now_us_)) {
    const SimulatedDisk::Write write = node.disk.finish();
    if (!node.disk.fault().empty()) return violate(fmt::format("node {}: {}", node.id, node.disk.fault()));
    if (const auto* const append = std::get_if<Append>(&write.what)) {
      // Sometimes report several completed appends with one persisted() call.
      if (node.disk.is_done(now_us_) && node.disk.next_is_append() && chance(0.5)) continue;
      process_update(node, node.engine->persisted(now_ms(), append->ticket, node.update));
    } else if (const auto* const snapshot = std::get_if<Snapshot>(&write.what)) {
      ++stats_.installs;
      node.applied = snapshot->mark.index;
      node.chain = chain_in(*snapshot);
      node.submitted.clear();
      const auto known = history_.find(node.applied);
      if (known != history_.end() && known->second != node.chain)
        return violate(
            fmt::format("node {}: snapshot at index {} conflicts with the committed log", node.id, node.applied));
      process_update(node, node.engine->installed(now_ms(), node.update));
    } else if (!node.disk.vote_in_flight()) {
      for (auto& message : std::exchange(node.outbox, {})) transmit(node.id, message);
    }
  }
}

void SimulatedCluster::send(Node& node, Message message) {
  if (const auto* const reply = std::get_if<AppendReply>(&message.body);
      reply != nullptr && reply->rejected_index == 0) {
    const Index index = reply->last_index;
    const bool in_snapshot = node.disk.snapshot() && index <= node.disk.snapshot()->mark.index;
    if (!in_snapshot && index != 0 &&
        (index > node.disk.last_index() || node.disk.term_of(index) != node.log.at(index).term))
      violate(fmt::format("node {} acknowledged entry {} before it was durable", node.id, index));
  }
  if (!node.outbox.empty() || node.disk.vote_in_flight())
    node.outbox.push_back(std::move(message));
  else
    transmit(node.id, message);
}

void SimulatedCluster::transmit(NodeId from, const Message& message) {
  ++stats_.messages;
  const NodeId to = message.peer;
  if (to == 0 || to == from || to > nodes_.size())
    return violate(fmt::format("node {} sent message type {} to invalid peer {}", from, message.body.index(), to));
  if (cut_.contains({from, to}) || chance(loss_)) return;
  auto arriving = std::make_shared<Message>(message);
  arriving->peer = from;
  std::uint64_t at_us = now_us_ + 200 + below(network_us_);
  if (!options_.reorder) {
    std::uint64_t& last = last_arrival_us_[{from, to}];
    at_us = last = std::max(last, at_us);
  }
  if (chance(duplication_)) push(at_us + below(20'000), EventKind::message, to, arriving);
  push(at_us, EventKind::message, to, std::move(arriving));
}

}  // namespace lockstep::consensus::testing
