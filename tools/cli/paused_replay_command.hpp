// SPDX-License-Identifier: Apache-2.0
#pragma once

/// The internal command `paused-replay` answers the web console's state and trace queries. It keeps one replay paused,
/// and forks it for each request. A request is a line of JSON on stdin, whose members are strings unless noted:
///
///     query            "state" or "trace"
///     at               the position
///     path, offset     for "state"
///     timers           for "trace"
///     max_invocations  for "trace": a number
///     command          an array: the arguments of the ordinary command with the same output
///
/// The command ends each request as tools/console/command_process.hpp describes.

#include "lockstep/application.hpp"
#include "tools/cli/parser.hpp"

namespace lockstep {

void add_paused_replay(cli::Command parent, const Application& application);

}  // namespace lockstep
