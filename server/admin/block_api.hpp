// SPDX-License-Identifier: Apache-2.0
#pragma once

/// The admin endpoints that block principals. docs/reference/credentials.md describes their replies. Thread-safe.
///
///     POST /cluster/block?principal=N[&attempt=ID]
///     POST /cluster/unblock?principal=N[&attempt=ID]
///     GET  /cluster/blocked
///
/// A change is done once this node has executed the change's own record. The content of the set proves nothing,
/// because a deposed leader has an old one.

#include <map>
#include <string>

#include "server/admin/admin_api.hpp"

namespace lockstep {

/// Handles the verbs "block" and "unblock". May block, as append_operator_record() does.
[[nodiscard]] std::string handle_block_request(const NodeView& node, const std::string& verb,
                                               std::map<std::string, std::string> parameters,
                                               const OperatorName& caller);

/// Lists the principals that are blocked on this node.
[[nodiscard]] std::string blocked_page(const NodeView& node);

}  // namespace lockstep
