// SPDX-License-Identifier: Apache-2.0
#pragma once

#include "tools/cli/parser.hpp"

namespace lockstep {

void add_hash(cli::Command parent);

/// Fails if two admin addresses or directories are the same, because they would always compare equal.
[[nodiscard]] Result<void> require_distinct_sources(const std::vector<std::string>& sources);

}  // namespace lockstep
