// SPDX-License-Identifier: Apache-2.0
#pragma once

/// The first half of startup: recovers the journal, replays it and chooses the node's mode. Blocking; opens no sockets.

#include <memory>

#include "journal/write/recovery.hpp"
#include "server/cluster_services.hpp"
#include "server/data_directory.hpp"
#include "server/node_environment.hpp"
#include "server/state_machine.hpp"

namespace lockstep {

/// The mode is fixed until the node is reopened.
enum class NodeMode {
  standalone,
  halted,  ///< A standalone node that stopped executing before a message that crashes it. It serves only queries.
  member,
  log_only,   ///< A fenced or halted member. It stores the log and votes, but does not execute, lead or prune.
  repairing,  ///< A member with gaps in its journal. It only fetches the missing batches.
};

struct RecoveredNode {
  NodeMode mode;
  Recovered journal;
  Genesis genesis;
  bool was_fenced;                                   ///< Whether the member was already fenced before replay.
  std::unique_ptr<cluster::ClusterServices> member;  ///< Null if standalone or halted.
  std::unique_ptr<StateMachine> state;               ///< Null if repairing.
};

/// Recovers and replays the journal. `directory` takes over the directory lock unless the journal needs repair.
[[nodiscard]] Result<RecoveredNode> recover_node(const NodeEnvironment& env, DataDirectory& directory,
                                                 const StartProgress& progress);

/// Returns the handshake fields that identify the program and the journal.
[[nodiscard]] cluster::PeerHello peer_hello(const Application& application, const Genesis& genesis);

}  // namespace lockstep
