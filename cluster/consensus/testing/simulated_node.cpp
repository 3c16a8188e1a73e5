// SPDX-License-Identifier: Apache-2.0
#include "cluster/consensus/testing/simulated_node.hpp"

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

void SimulatedNode::start() {
  RaftOptions options;
  options.id = id;
  options.address = fmt::format("node-{}", id);
  options.seed = static_cast<std::uint32_t>(world_.random());
  options.election_timeout_ms = election_timeout_ms;
  options.heartbeat_ms = 20;
  options.install_timeout_ms = 1000;
  options.in_flight_entries = world_.in_flight_entries;
  options.pre_vote = world_.pre_vote;
  options.rules = world_.options.rules;
  auto created = make_raft_engine(options);
  if (!created) return world_.violate(created.error().message);
  engine = std::move(*created);
  up = true;
  ++incarnation_;
  armed_ms_ = 0;
  seen_commit_ = seen_role_term_ = 0;
  StoredState state = disk.read();
  state.recovery_target_index = recovery_target_index;
  log.reset(state.first_index);
  log.replace_from(state.first_index, state.entries);
  memberships_.clear();
  if (state.snapshot) memberships_.emplace_back(state.snapshot->mark.membership_index, state.snapshot->mark.membership);
  note_memberships(state.first_index, state.entries);
  applied = state.snapshot ? state.snapshot->mark.index : 0;
  chain_ = state.snapshot ? chain_in(*state.snapshot) : 0;
  engine->may_lead(may_lead);
  process_update(engine->start(world_.now_ms(), std::move(state), update));
}

void SimulatedNode::crash() {
  ++world_.stats.crashes;
  up = false;
  ++incarnation_;
  recovery_target_index = engine->status().recovering ? recovery_target_index : 0;
  disk.crash(world_.random);
  disk_busy_until_us_ = 0;
  if (!disk.fault().empty()) world_.violate(fmt::format("node {}: {}", id, disk.fault()));
  engine.reset();
  update.clear();
  outbox_.clear();
  pending_snapshot_.reset();
  submitted.clear();
}

void SimulatedNode::schedule(std::uint64_t at_us, SimulationEvent::Kind kind, std::shared_ptr<Message> message) {
  world_.push({at_us, kind, id, incarnation_, std::move(message)});
}

void SimulatedNode::handle(const SimulationEvent& event) {
  // Unlike other events, messages survive a restart of their target.
  if (event.kind == SimulationEvent::message ? !up : !is_current(event)) return;
  switch (event.kind) {
    case SimulationEvent::message:
      if (std::holds_alternative<InstallRequest>(event.received->body))
        return schedule(world_.now_us + world_.below(50'000), SimulationEvent::fetched, event.received);
      [[fallthrough]];
    case SimulationEvent::fetched:
      return process_update(engine->receive(world_.now_ms(), *event.received, update));
    case SimulationEvent::disk:
      return disk_event();
    case SimulationEvent::snapshot:
      return snapshot_event();
    case SimulationEvent::timer:
      if (world_.now_ms() < engine->status().deadline_ms) return;
      armed_ms_ = 0;
      return process_update(engine->timeout(world_.now_ms(), update));
    default:
      return;
  }
}

void SimulatedNode::process_update(Result<void> result) {
  if (!result) return world_.violate(fmt::format("node {}: {}", id, result.error().message));
  Update actions = std::exchange(update, {});
  const auto write = [&](auto what) {
    disk_busy_until_us_ = std::max(disk_busy_until_us_, world_.now_us + 100 + world_.below(world_.disk_us) + slow_us);
    disk.begin(disk_busy_until_us_, std::move(what));
    schedule(disk_busy_until_us_, SimulationEvent::disk);
  };
  if (actions.vote) write(*actions.vote);
  for (Append& append : actions.appends) {
    if (append.first_index > log.last_index() + 1) log.reset(append.first_index);
    log.replace_from(append.first_index, append.entries);
    while (!memberships_.empty() && memberships_.back().first >= append.first_index) memberships_.pop_back();
    note_memberships(append.first_index, append.entries);
    write(std::move(append));
  }
  if (actions.install) {
    log.reset(actions.install->mark.index + 1);
    memberships_ = {{actions.install->mark.membership_index, actions.install->mark.membership}};
    pending_snapshot_.reset();
    write(std::move(*actions.install));
  }
  for (Message& message : actions.messages) send(std::move(message));
  check_status();
  if (const std::uint64_t deadline = engine->status().deadline_ms; deadline != armed_ms_) {
    armed_ms_ = deadline;
    schedule(std::max(deadline * 1000, world_.now_us + 1000), SimulationEvent::timer);
  }
  apply();
}

void SimulatedNode::note_memberships(Index first, std::span<const Entry> entries) {
  for (Index index = first; const Entry& entry : entries) {
    const bool newer = memberships_.empty() || memberships_.back().first < index;
    if (entry.kind == EntryKind::membership && newer) memberships_.emplace_back(index, entry.membership);
    ++index;
  }
}

void SimulatedNode::check_status() {
  const Status& status = engine->status();
  if (!status.installing && !memberships_.empty() && engine->membership() != memberships_.back().second)
    world_.violate(fmt::format("node {}: active membership differs from the latest in its log", id));
  if (status.commit_index < seen_commit_)
    world_.violate(fmt::format("node {}: commit index decreased from {} to {}", id, seen_commit_, status.commit_index));
  seen_commit_ = status.commit_index;
  if (status.durable_index > disk.last_index())
    world_.violate(fmt::format("node {}: durable index is {} but the log on disk ends at {}", id, status.durable_index,
                               disk.last_index()));
  if (status.role != Role::leader) return;
  const auto seen_term = std::exchange(seen_role_term_, status.term);
  if (seen_term != status.term && world_.chance(0.5))
    schedule(world_.now_us + world_.below(3000), SimulationEvent::operate_after_election);
  const auto [known, first] = world_.leader_of.emplace(status.term, id);
  if (known->second != id)
    world_.violate(fmt::format("nodes {} and {} are both leaders in term {}", known->second, id, status.term));
}

void SimulatedNode::apply() {
  const Index before = applied;
  while (world_.ok() && !engine->status().installing && applied < engine->status().commit_index) {
    const Index index = applied + 1;
    if (!log.holds(index)) return world_.violate(fmt::format("node {}: committed entry {} is missing", id, index));
    const Entry& entry = log.at(index);
    applied = index;
    chain_ = chained(chain_, entry);
    const auto [known, first] = world_.history.emplace(index, chain_);
    if (known->second != chain_)
      return world_.violate(fmt::format("node {}: applied a conflicting entry at index {}", id, index));
    if (const auto mine = submitted.find(index); mine != submitted.end()) {
      if (mine->second.term == entry.term && mine->second.batch == entry.descriptor.batch) {
        ++world_.stats.acknowledged;
        world_.acknowledged_index = std::max(world_.acknowledged_index, index);
      }
      submitted.erase(mine);
    }
  }
  if (applied == before || !world_.ok()) return;
  process_update(engine->applied(world_.now_ms(), applied, update));
  if (up) take_snapshot();
}

void SimulatedNode::take_snapshot() {
  const Index last = disk.snapshot() ? disk.snapshot()->mark.index : 0;
  if (world_.snapshot_every == 0 || pending_snapshot_ || engine->status().installing ||
      applied < last + world_.snapshot_every)
    return;
  pending_snapshot_ = PendingSnapshot{applied, chain_};
  schedule(world_.now_us + 500 + 2 * world_.below(world_.disk_us), SimulationEvent::snapshot);
}

void SimulatedNode::snapshot_event() {
  const Index last = disk.snapshot() ? disk.snapshot()->mark.index : 0;
  if (!pending_snapshot_ || pending_snapshot_->index <= last) return pending_snapshot_.reset();
  auto mark = engine->mark(pending_snapshot_->index);
  if (!mark && mark.error().code == ErrorCode::busy)
    return schedule(world_.now_us + 500 + world_.disk_us, SimulationEvent::snapshot);
  if (!mark) return world_.violate(mark.error().message);
  ++world_.stats.snapshots;
  Snapshot snapshot{std::move(*mark), std::vector<std::byte>(sizeof(chain_))};
  std::memcpy(snapshot.manifest.data(), &pending_snapshot_->chain, sizeof(chain_));
  pending_snapshot_.reset();
  disk.keep(snapshot, world_.trailing);
  process_update(engine->snapshot_taken(world_.now_ms(), std::move(snapshot), world_.trailing, update));
}

void SimulatedNode::disk_event() {
  while (up && world_.ok() && disk.is_done(world_.now_us)) {
    const SimulatedDisk::Write write = disk.finish();
    if (!disk.fault().empty()) return world_.violate(fmt::format("node {}: {}", id, disk.fault()));
    if (const auto* const append = std::get_if<Append>(&write.what)) {
      // Sometimes report several completed appends with one persisted() call.
      if (disk.is_done(world_.now_us) && disk.next_is_append() && world_.chance(0.5)) continue;
      process_update(engine->persisted(world_.now_ms(), append->ticket, update));
    } else if (const auto* const snapshot = std::get_if<Snapshot>(&write.what)) {
      ++world_.stats.installs;
      applied = snapshot->mark.index;
      chain_ = chain_in(*snapshot);
      submitted.clear();
      const auto known = world_.history.find(applied);
      if (known != world_.history.end() && known->second != chain_)
        return world_.violate(
            fmt::format("node {}: snapshot at index {} conflicts with the committed log", id, applied));
      process_update(engine->installed(world_.now_ms(), update));
    } else if (!disk.vote_in_flight()) {
      for (auto& message : std::exchange(outbox_, {})) world_.transmit(id, message);
    }
  }
}

void SimulatedNode::send(Message message) {
  if (const auto* const reply = std::get_if<AppendReply>(&message.body);
      reply != nullptr && reply->rejected_index == 0) {
    const Index index = reply->last_index;
    const bool in_snapshot = disk.snapshot() && index <= disk.snapshot()->mark.index;
    if (!in_snapshot && index != 0 && (index > disk.last_index() || disk.term_of(index) != log.at(index).term))
      world_.violate(fmt::format("node {} acknowledged entry {} before it was durable", id, index));
  }
  if (!outbox_.empty() || disk.vote_in_flight())
    outbox_.push_back(std::move(message));
  else
    world_.transmit(id, message);
}

}  // namespace lockstep::consensus::testing
