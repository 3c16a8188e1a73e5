// SPDX-License-Identifier: Apache-2.0
#pragma once

/// One node of a SimulatedCluster. Runs an Engine, performs its updates on a simulated disk and network, and checks the
/// invariants after each update.

#include "cluster/consensus/descriptor_log.hpp"
#include "cluster/consensus/testing/simulated_disk.hpp"
#include "cluster/consensus/testing/simulated_world.hpp"

namespace lockstep::consensus::testing {

class SimulatedNode {
 public:
  SimulatedNode(SimulatedWorld& world, NodeId node_id) : id(node_id), world_(world) {}

  void start();
  void crash();
  /// Returns true if the node is running and has not restarted since `event` was scheduled.
  [[nodiscard]] bool is_current(const SimulationEvent& event) const { return up && event.incarnation == incarnation_; }
  void handle(const SimulationEvent& event);
  /// Performs the actions in `update`, in order. `result` is the result of the Engine call that produced them.
  void process_update(Result<void> result);

  struct Submitted {
    Term term;
    std::uint64_t batch;
  };

  const NodeId id;
  bool up = false;
  bool may_lead = true;
  SimulatedDisk disk;
  Index recovery_target_index = 0;  ///< Last log index before the disk lost entries, or 0. Survives crashes.
  std::uint64_t slow_us = 0;        ///< Extra delay of each disk write.

  // Volatile state, lost in a crash.
  std::unique_ptr<Engine> engine;
  Update update;
  DescriptorLog log;
  Index applied = 0;
  std::map<Index, Submitted> submitted;  ///< The batches that this node must acknowledge when it applies them.

 private:
  struct PendingSnapshot {
    Index index;
    std::uint64_t chain;
  };

  void schedule(std::uint64_t at_us, SimulationEvent::Kind kind, std::shared_ptr<Message> message = nullptr);
  void note_memberships(Index first, std::span<const Entry> entries);
  void check_status();
  void apply();
  void take_snapshot();
  void disk_event();
  void snapshot_event();
  void send(Message message);

  SimulatedWorld& world_;
  std::uint64_t incarnation_ = 0;

  // Volatile state, lost in a crash.
  std::uint64_t disk_busy_until_us_ = 0;
  std::vector<std::pair<Index, Membership>> memberships_;  ///< Each membership in the snapshot or log, by index.
  std::deque<Message> outbox_;                             ///< Messages to send once the node's vote is durable.
  std::uint64_t chain_ = 0;                                ///< Hash of all applied entries.
  Index seen_commit_ = 0;
  Index seen_role_term_ = 0;
  std::uint64_t armed_ms_ = 0;  ///< The engine's deadline for which a timer event is scheduled.
  std::optional<PendingSnapshot> pending_snapshot_;
};

}  // namespace lockstep::consensus::testing
