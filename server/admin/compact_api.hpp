// SPDX-License-Identifier: Apache-2.0
#pragma once

/// The admin endpoint that compacts an actor. docs/reference/command-line.md describes its replies. Thread-safe.
///
///     POST /cluster/compact?actor=TYPE/KEY             Appends a record, and replies with the ID of this attempt.
///     POST /cluster/compact?actor=TYPE/KEY&attempt=ID  Replies with the result of that record, and appends none.

#include <map>
#include <string>

#include "server/admin/admin_api.hpp"

namespace lockstep {

/// May block, as append_operator_record() does.
[[nodiscard]] std::string handle_compact_request(const NodeView& node, std::map<std::string, std::string> parameters,
                                                 const OperatorName& caller);

}  // namespace lockstep
