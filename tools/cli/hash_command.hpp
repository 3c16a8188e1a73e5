// SPDX-License-Identifier: Apache-2.0
#pragma once

/// Loads the state hashes that `cluster compare` and `cluster status` compare. Blocking; thread-safe.

#include <optional>
#include <string>

#include "replay/core/hash_compare.hpp"
#include "server/config/config.hpp"

namespace lockstep {

/// Loads the checkpoints of the node at `admin`, or else those of the data directory `name`.
[[nodiscard]] HashSource load_hash_source(const std::string& name, const std::optional<AdminAddress>& admin,
                                          int timeout_ms);

}  // namespace lockstep
