// SPDX-License-Identifier: Apache-2.0
#pragma once

/// Adapts the process and the settings of a node to the limits of the host.

#include <functional>

#include "base/host_limits.hpp"
#include "server/config/config.hpp"

namespace lockstep {

/// Adjusts the resource limits of the process, then runs `command` and returns its result. Call before any thread
/// starts.
///
/// Raises the soft limit on open files, and makes an oversized file a write error instead of a signal. Every thread
/// gets at least 8 MiB of stack, so that a handler that ran on one host does not overflow its stack on another.
[[nodiscard]] int run_within_rlimits(const std::function<int()>& command);

/// Lowers the settings that `host` cannot support, and logs each change. Fails if a node cannot run within the limits.
[[nodiscard]] Result<void> fit_to_host(NodeConfig& config, const HostLimits& host);

/// Fails if the rlimits leave a started node too little memory for snapshots and admin requests.
[[nodiscard]] Result<void> require_spare_memory();

}  // namespace lockstep
