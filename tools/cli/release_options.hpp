// SPDX-License-Identifier: Apache-2.0
#pragma once

/// The options and the output of the commands that can replay several releases.

#include "replay/releases/release_replay.hpp"
#include "tools/cli/parser.hpp"

namespace lockstep {

void add_release_options(cli::Command command, ReleaseOptions& options);
/// Returns " --releases DIR", to append to a command that is suggested to the user. Returns "" without that option.
[[nodiscard]] std::string releases_argument(const ReleaseOptions& options);

/// Calls run_releases(), and prints its result or its error.
[[nodiscard]] std::optional<ExitCode> replay_releases(const Application& application, const ReleaseOptions& options,
                                                      const ReleaseReplay& replay);

/// Adds the internal command `replay boundary`, which saves the state at the start or end of one release.
void add_replay_boundary(cli::Command replay, const Application& application);
/// Adds the internal command `replay timer-origin`, which a trace runs in the executable of an earlier release.
void add_replay_timer_origin(cli::Command replay, const Application& application);

}  // namespace lockstep
