// SPDX-License-Identifier: Apache-2.0
#pragma once

/// The first half of startup: recovers the journal, replays it and reads the Raft log. Blocking; opens no sockets.

#include <memory>

#include "journal/write/recovery.hpp"
#include "server/startup/cluster_services.hpp"
#include "server/startup/locked_directory.hpp"
#include "server/startup/node_environment.hpp"
#include "server/startup/release_switch.hpp"
#include "server/startup/state_machine.hpp"

namespace lockstep {

struct RecoveredNode {
  Recovered journal;
  Genesis genesis;
  bool was_fenced;  ///< True if an earlier run had already recorded a state mismatch.
  std::unique_ptr<cluster::ClusterServices> member;
  std::unique_ptr<StateMachine> state;  ///< The replayed state; null if the journal needs repair.
};

/// Recovers and replays the journal. `directory` takes over the directory lock unless the journal needs repair.
/// Also adjusts the buffer sizes and memory limits in `env.config` to the limits in the journal's first record.
[[nodiscard]] Result<RecoveredNode> recover_node(NodeEnvironment& env, LockedDirectory& directory,
                                                 const StartProgress& progress, ReleaseHandover& handover);

/// Returns the handshake fields that identify the program and the journal.
[[nodiscard]] cluster::PeerHello peer_hello(const Application& application, const Genesis& genesis);

}  // namespace lockstep
