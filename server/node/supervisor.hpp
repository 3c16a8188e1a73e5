// SPDX-License-Identifier: Apache-2.0
#pragma once

/// The life cycle of a node's process: startup, signals, reloads, restarts within the process, and the switch to
/// another release. Call these functions on the main thread, before any other thread starts.

#include <functional>
#include <string>

#include "server/node/node.hpp"

namespace lockstep {

struct ServeOptions {
  NodeConfig config;
  std::string ready_file;  ///< File to which the node's addresses are written once it is serving.
  /// Returns a function that shows the progress of one recovery.
  std::function<StartProgress()> make_progress;
  /// Suspends or resumes the web console's queries.
  std::function<void(bool is_suspended)> suspend_console;
};

/// Runs a node until SIGTERM, SIGINT or a fatal error. During an upgrade, replaces the process with the next release.
[[nodiscard]] Result<void> serve_node(const Application& application, ServeOptions options);

/// Migrates the state, in the child process that a node starts during an upgrade. First checks the settings as
/// serve_node() does, so that the upgrade fails early if the new release could not start.
[[nodiscard]] Result<void> migrate_for_node(const Application& application, ServeOptions options);

}  // namespace lockstep
