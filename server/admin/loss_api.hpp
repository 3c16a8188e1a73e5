// SPDX-License-Identifier: Apache-2.0
#pragma once

/// The admin port's view of the lost messages (runtime/executor/diagnostics/lost_messages.hpp). Thread-safe.
///
///     POST /cluster/dismiss?invocation=BATCH.SHARD.ORDINAL  Replies with the number of messages that stay listed.

#include <map>
#include <string>
#include <vector>

#include "server/admin/admin_api.hpp"
#include "server/admin/node_status.hpp"

namespace lockstep {

/// Returns the value of NodeStatus::losses.
[[nodiscard]] std::vector<NodeStatus::Loss> describe_losses(const NodeView& node, bool has_details);

/// May block, as append_operator_record() does.
[[nodiscard]] std::string handle_dismiss_request(const NodeView& node, std::map<std::string, std::string> parameters,
                                                 const OperatorName& caller);

}  // namespace lockstep
