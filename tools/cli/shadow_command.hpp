// SPDX-License-Identifier: Apache-2.0
#pragma once

/// `replay diff --follow` runs a Shadow (backup/shadow.hpp) until a signal or an upgrade. It prints the differences and
/// a summary, and serves metrics.

#include <string>
#include <vector>

#include "base/error.hpp"
#include "base/exit_code.hpp"
#include "replay/checks/comparison.hpp"

namespace lockstep {

struct ShadowOptions {
  BuildDiffOptions diff;
  std::string backup;               ///< The location of a backup. Either this or `admins` must be set.
  std::vector<std::string> admins;  ///< Valid admin addresses.
  std::string monitoring;           ///< HOST:PORT, or empty.
  bool json;
};

/// Call while the process has only one thread. The process must exit afterwards.
[[nodiscard]] Result<ExitCode> run_shadow(ShadowOptions options);

}  // namespace lockstep
