// SPDX-License-Identifier: Apache-2.0
#pragma once

/// The command line of lockstep programs and of the standalone `lockstep` tool. Each add_*() function declares one
/// command, or one group of commands, below `parent`. Where `application` is a pointer, it is null in the standalone
/// tool, which has no actor code.

#include <string>
#include <vector>

#include "lockstep/application.hpp"
#include "lockstep/run.hpp"
#include "tools/cli/parser.hpp"

namespace lockstep {

/// Runs the command that the arguments name, and returns its exit code.
[[nodiscard]] int run_command_line(const Application* application, const Program& program, int argc, char** argv);

void add_new(cli::Command parent);
void add_dev(cli::Command parent, const Application& application, const Program& program);
void add_explore(cli::Command parent, const Application& application, const Program& program);
void add_lint(cli::Command parent, const Application& application);
void add_manifest(cli::Command parent, const Application* application);
void add_openapi(cli::Command parent, const Application& application);

/// Adds `send` and `query`.
void add_message_commands(cli::Command parent, const Application& application);
void add_subscribe(cli::Command parent, const Application& application);
void add_bench(cli::Command parent, const Program& program);

void add_serve(cli::Command parent, const Application& application, const Program& program);
void add_cluster(cli::Command parent, const Application* application);
void add_unfence(cli::Command cluster, const Application* application);
void add_upgrade(cli::Command parent, const Application* application);
void add_snapshot(cli::Command parent);
void add_backup(cli::Command parent, const Application* application);
void add_restore(cli::Command parent, const Application& application);
void add_link(cli::Command parent);
void add_credentials(cli::Command parent);
/// Adds `block`, `unblock` and `blocked`.
void add_block_commands(cli::Command credentials);
void add_clock(cli::Command parent);
void add_skip(cli::Command parent);
void add_resolve(cli::Command parent);
void add_unban(cli::Command parent);
void add_compact(cli::Command parent);
void add_doctor(cli::Command parent);

void add_ui(cli::Command parent, const Application* application);
void add_journal(cli::Command parent, const Application* application);
void add_state(cli::Command parent, const Application* application);
void add_hash(cli::Command parent);
void add_replay(cli::Command parent, const Application& application);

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
void add_paused_replay(cli::Command parent, const Application& application);

/// Adds the options of all commands that connect to an admin server.
void add_admin_options(cli::Command command);

/// Adds the options of the commands that read a node's history from its admin server.
void add_backup_token_options(cli::Command command);

/// Adds --admin, which takes addresses separated by commas or spaces.
cli::Option add_admin_list(cli::Command command, std::vector<std::string>* admins, const char* help);

/// Fails if two admin addresses or directories are the same, because they would always compare equal.
[[nodiscard]] Result<void> require_distinct_sources(const std::vector<std::string>& sources);

}  // namespace lockstep
