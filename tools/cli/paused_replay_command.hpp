// SPDX-License-Identifier: Apache-2.0
#pragma once

/// The internal command `paused-replay` answers the web console's state and trace queries. To avoid replaying from a
/// snapshot for every query, it keeps one replay paused in memory and forks for each request. A request is a line of
/// JSON on stdin, whose members are strings unless noted:
///
///     query            "state" or "trace"
///     at               the journal position: a sequence number, timestamp or invocation ID
///     path, offset     for "state"
///     timers           for "trace"
///     max_invocations  for "trace": a number
///     command          an array: the equivalent command line, which runs if the paused replay cannot answer
///
/// After each request, the command writes a one-byte exit status to its stdin, which is a socket. See
/// tools/console/command_process.hpp.

#include "lockstep/application.hpp"
#include "tools/cli/parser.hpp"

namespace lockstep {

void add_paused_replay(cli::Command parent, const Application& application);

}  // namespace lockstep
