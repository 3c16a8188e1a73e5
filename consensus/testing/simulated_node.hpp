// SPDX-License-Identifier: Apache-2.0
#pragma once

/// A node of a SimulatedCluster: the driver's side of an engine, as small as one can be.

#include "consensus/testing/simulated_cluster.hpp"

namespace lockstep::consensus::testing {

struct SimulatedCluster::Node {
  NodeId id = 0;
  std::uint64_t life = 0;
  bool up = false;
  bool may_lead = true;
  SimulatedDisk disk;
  Index recovery_target_index = 0;  ///< stored beside the log
  std::uint64_t slow_us = 0;
  std::uint64_t disk_busy_until_us = 0;

  // Lost in a crash.
  std::unique_ptr<Engine> engine;
  Update update;
  DescriptorLog log;
  std::vector<std::pair<Index, Membership>> memberships;  ///< of the snapshot, and in the log
  std::deque<Message> outbox;                             ///< until a vote is durable
  Index applied = 0;
  std::uint64_t chain = 0;
  Index seen_commit = 0;
  Index seen_role_term = 0;
  std::uint64_t armed_ms = 0;
  struct Taking {
    Index index;
    std::uint64_t chain;
  };
  std::optional<Taking> taking;
  std::map<Index, Submitted> submitted;
};

}  // namespace lockstep::consensus::testing
