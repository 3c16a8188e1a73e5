// SPDX-License-Identifier: Apache-2.0
#pragma once

#include <string>

#include "lockstep/application.hpp"
#include "tools/cli/exit_code.hpp"

namespace lockstep {

/// Implements `upgrade --check`. `path` is an exported manifest, a data directory or a snapshot file. A snapshot is
/// also migrated, without saving the result. `application` is null in the standalone `lockstep` tool.
[[nodiscard]] ExitCode check_upgrade(const Application* application, const std::string& path, bool json);

}  // namespace lockstep
