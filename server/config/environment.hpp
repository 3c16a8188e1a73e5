// SPDX-License-Identifier: Apache-2.0
#pragma once

/// Reads settings from the environment. LOCKSTEP_CLUSTER_ELECTION_MS, for example, sets election_ms in [cluster].

#include "server/config/config.hpp"

namespace lockstep {

/// Applies the environment to `config`. An error names the variable with the invalid value.
[[nodiscard]] Result<void> apply_environment(NodeConfig& config);

/// Logs a warning for each variable that looks like a misspelt setting.
void warn_of_unknown_variables();

}  // namespace lockstep
