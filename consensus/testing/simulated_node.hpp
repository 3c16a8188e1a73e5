// SPDX-License-Identifier: Apache-2.0
#pragma once

/// The state of one node in a SimulatedCluster.

#include "consensus/testing/simulated_cluster.hpp"

namespace lockstep::consensus::testing {

struct SimulatedCluster::Node {
  NodeId id = 0;
  std::uint64_t incarnation = 0;
  bool up = false;
  bool may_lead = true;
  SimulatedDisk disk;
  Index recovery_target_index = 0;  ///< Last log index before the disk lost entries, or 0. Survives crashes.
  std::uint64_t slow_us = 0;
  std::uint64_t disk_busy_until_us = 0;

  // Volatile state, lost in a crash.
  std::unique_ptr<Engine> engine;
  Update update;
  DescriptorLog log;
  std::vector<std::pair<Index, Membership>> memberships;  ///< Each membership in the snapshot or log, by index.
  std::deque<Message> outbox;                             ///< Messages to send once the node's vote is durable.
  Index applied = 0;
  std::uint64_t chain = 0;
  Index seen_commit = 0;
  Index seen_role_term = 0;
  std::uint64_t armed_ms = 0;
  struct PendingSnapshot {
    Index index;
    std::uint64_t chain;
  };
  std::optional<PendingSnapshot> pending_snapshot;
  std::map<Index, Submitted> submitted;
};

}  // namespace lockstep::consensus::testing
