// SPDX-License-Identifier: Apache-2.0
#pragma once

/// Implements `upgrade RELEASE --admin ...`, which upgrades a running cluster or standalone node. The leader performs
/// the upgrade. This command only requests the upgrade and reports its progress.

#include <cstdint>
#include <string>
#include <vector>

#include "tools/cli/parser.hpp"

namespace lockstep {

struct OnlineUpgradeOptions {
  std::uint32_t release = 0;
  std::vector<std::string> admins;
  std::vector<std::string> without;
  std::uint32_t max_pause_s = 5;
  std::uint32_t timeout_ms = 600'000;
};

void add_online_upgrade_options(cli::Command command, OnlineUpgradeOptions& options);

[[nodiscard]] ExitCode upgrade_online(const OnlineUpgradeOptions& options, bool is_dry_run, bool as_json);

}  // namespace lockstep
