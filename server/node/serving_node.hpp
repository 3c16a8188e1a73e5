// SPDX-License-Identifier: Apache-2.0
#pragma once

/// ServingNode is the Node used unless the journal needs repair. It connects client I/O to the commit log and the state
/// machine, and starts and stops their threads.

#include <memory>

#include "server/node/node.hpp"
#include "server/startup/node_recovery.hpp"

namespace lockstep {

/// Creates a node that serves clients from the journal in `recovered`. `env` must outlive the node.
[[nodiscard]] Result<std::unique_ptr<Node>> open_serving_node(const NodeEnvironment& env, RecoveredNode recovered,
                                                              ReleaseHandover& handover);

}  // namespace lockstep
