// SPDX-License-Identifier: Apache-2.0
#pragma once

/// Serves POST /cluster/skip?invocation=ID[&ignore_unreachable=yes]. Runs on an admin server thread.

#include <map>
#include <string>

#include "runtime/cluster/replicator.hpp"

namespace lockstep::cluster {

/// Asks the cluster to skip a handler call that crashes the program, and waits for the decision. Returns JSON whose
/// `outcome` is "done", "rejected" or "incomplete".
[[nodiscard]] std::string handle_skip_request(Replicator& replicator, std::map<std::string, std::string> parameters);

}  // namespace lockstep::cluster
