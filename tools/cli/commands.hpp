// SPDX-License-Identifier: Apache-2.0
#pragma once

/// The command line of lockstep programs and of the standalone `lockstep` tool. Each add_*() function declares one
/// command, or one group of commands, below `parent`. Where `application` is a pointer, it is null in the standalone
/// tool, which has no actor code.

#include <string>
#include <string_view>
#include <vector>

#include "lockstep/application.hpp"
#include "lockstep/run.hpp"
#include "tools/cli/parser.hpp"

namespace lockstep {

struct HistoryFlags;

/// Runs the command that the arguments name, and returns its exit code.
[[nodiscard]] int run_command_line(const Application* application, const Program& program, int argc, char** argv);

void add_new(cli::Command parent);
void add_dev(cli::Command parent, const Application& application, const Program& program);
void add_explore(cli::Command dev, const Application& application, const Program& program);
void add_lint(cli::Command dev, const Application& application);
void add_manifest(cli::Command parent, const Application* application);

/// Adds `send` and `query`.
void add_message_commands(cli::Command parent, const Application& application);
void add_subscribe(cli::Command parent, const Application& application);
void add_bench(cli::Command parent, const Program& program);

void add_serve(cli::Command parent, const Application& application, const Program& program);
void add_upgrade(cli::Command parent, const Application* application);
void add_backup(cli::Command parent);
void add_restore(cli::Command parent, const Application* application);
void add_credentials(cli::Command parent);
/// Adds `block`, `unblock` and `blocked`.
void add_block_commands(cli::Command credentials);
void add_doctor(cli::Command parent);

void add_cluster(cli::Command parent);
void add_compare(cli::Command cluster);
void add_snapshot(cli::Command cluster);
void add_compact(cli::Command cluster);
void add_link(cli::Command cluster);

void add_recover(cli::Command parent, const Application* application);
void add_unfence(cli::Command recover, const Application* application);
void add_skip(cli::Command recover);
void add_unban(cli::Command recover);
void add_dismiss(cli::Command recover);
void add_resolve(cli::Command recover);
void add_clock(cli::Command recover);
void add_journal_repair(cli::Command recover);
void add_force_reconfigure(cli::Command recover);

void add_info(cli::Command parent, const Application* application);
void add_verify(cli::Command parent, const Application* application);
void add_ui(cli::Command parent, const Application* application);
void add_journal(cli::Command parent, const Application* application);
void add_state(cli::Command parent, const Application* application);
void add_replay(cli::Command parent, const Application* application);

// `info`, `verify` and `restore` each accept several kinds of path. These functions do the work for one kind.

[[nodiscard]] Result<ExitCode> print_backup_info(const std::string& location, bool json);

enum class BackupChecks : bool { files, files_and_replay };
/// `can_replay` is false if there is no actor code.
[[nodiscard]] Result<ExitCode> verify_backup(bool can_replay, const std::string& location, BackupChecks checks,
                                             const HistoryFlags& flags, bool json);

/// Whether verify_files() prints its report if it finds nothing.
enum class CleanReport : bool { print, omit };
/// `path` is a data directory or a snapshot file.
[[nodiscard]] Result<ExitCode> verify_files(const std::string& path, bool json, CleanReport clean);

/// Creates the directory `data` from a snapshot file. `journal` may name a directory with the later batches.
[[nodiscard]] Result<ExitCode> restore_snapshot(const std::string& file, const std::string& data,
                                                const std::string& journal, bool json);

/// Returns the error with which the standalone tool rejects `command`.
[[nodiscard]] std::unexpected<Error> fail_without_actor_code(std::string_view command);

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

/// Adds --admin, which takes addresses separated by commas or spaces. Pass them to find_members().
void add_admin_list(
    cli::Command command, std::vector<std::string>* admins,
    const char* help = "Admin address of any member (default: $LOCKSTEP_ADMIN, or the cluster of `dev`)");

/// Fails if two admin addresses or directories are the same, because they would always compare equal.
[[nodiscard]] Result<void> require_distinct_sources(const std::vector<std::string>& sources);

}  // namespace lockstep
