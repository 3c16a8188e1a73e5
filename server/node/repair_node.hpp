// SPDX-License-Identifier: Apache-2.0
#pragma once

/// RepairNode is a member whose journal has gaps. It fetches the missing batches from peers and must then be reopened.
/// It has one thread and an admin server, but runs no actors and serves no clients.

#include <memory>

#include "server/node/node.hpp"
#include "server/startup/node_recovery.hpp"

namespace lockstep {

/// Creates a node that only repairs the journal of `recovered` from its peers. `env` must outlive the node.
[[nodiscard]] Result<std::unique_ptr<Node>> open_repair_node(const NodeEnvironment& env, RecoveredNode recovered);

}  // namespace lockstep
