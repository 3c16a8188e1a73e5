// SPDX-License-Identifier: Apache-2.0
#pragma once

/// The admin endpoints of an online upgrade. Thread-safe.

#include <map>
#include <nlohmann/json_fwd.hpp>
#include <string>

#include "server/upgrade/upgrade_agent.hpp"

namespace lockstep {

/// Handles POST /upgrade?attempt=ID&release=N&max_pause_ms=MS&timeout_ms=MS&dry_run=0|1&without=ID,ID and
/// POST /upgrade?cancel=1. Returns JSON whose `error` is empty if the request was accepted.
[[nodiscard]] std::string handle_upgrade_request(UpgradeAgent& agent, const ClusterClock& clock,
                                                 std::map<std::string, std::string> parameters);

/// Returns the `upgrade` object of /status.
[[nodiscard]] nlohmann::json upgrade_json(const UpgradeAgent& agent, StateMachine& state);

}  // namespace lockstep
