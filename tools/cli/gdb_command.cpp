// SPDX-License-Identifier: Apache-2.0
#include "tools/cli/gdb_command.hpp"

#include <unistd.h>

#include <memory>

#include "journal/disk/posix_disk.hpp"
#include "replay/entry_points.hpp"
#include "replay/gdb/debuggee.hpp"
#include "replay/gdb/inspector.hpp"
#include "replay/gdb/launch.hpp"
#include "replay/history/replayer.hpp"
#include "tools/cli/output.hpp"
#include "tools/cli/progress.hpp"

namespace lockstep {
namespace {

struct GdbOptions : gdb::LaunchOptions {
  std::string role;
};

/// Validates the options before gdb starts. An error found later, inside gdb, would not set this command's exit status.
Result<void> check_gdb_options(const GdbOptions& options, const DataDirectory& directory,
                               const Application& application) {
  const Position position = LOCKSTEP_TRY(directory.resolve(options.position));
  LOCKSTEP_TRY(Replayer::open(directory, application, position.completed_batch()));
  if (!options.watch.empty()) LOCKSTEP_TRY(parse_actor_path(directory.manifest(), options.watch));
  Symbolizer symbolizer;
  return require_debug_info(application, symbolizer);
}

Result<void> gdb_command(const GdbOptions& options, const Application& application) {
  PosixDisk disk;
  const DataDirectory directory = LOCKSTEP_TRY(DataDirectory::open(disk, options.data, application));
  if (options.role.empty()) {
    LOCKSTEP_TRY(check_gdb_options(options, directory, application));
    return gdb::launch(options);
  }
  Progress progress("replaying", "messages", 0);
  const auto on_progress = [&](std::optional<std::uint64_t> seq) { seq ? progress.update(*seq) : progress.finish(); };
  if (options.role == "debuggee") return gdb::run_debuggee(directory, application, on_progress);
  std::FILE* const replies = fdopen(dup(STDOUT_FILENO), "w");
  dup2(STDERR_FILENO, STDOUT_FILENO);  // Keep handlers' output out of the replies that gdb reads.
  gdb::Inspector(directory, application, on_progress).serve(replies);
  return {};
}

}  // namespace

void add_replay_gdb(cli::Command group, const Application& application) {
  auto options = std::make_shared<GdbOptions>();
  cli::Command command = group.add("gdb", "Replay under gdb and stop in a handler", [options, &application] {
    const auto done = gdb_command(*options, application);
    return done ? ExitCode::success : report(done.error());
  });
  command.text("--data", &options->data, "Data directory").required();
  command.text("--at", &options->position, "Sequence number, timestamp, invocation ID, start or end").show_default();
  command.text("--watch", &options->watch,
               "Continue to the next change of a value, such as bank.Branch/3.accounts[19]");
  command.text("--gdb", &options->debugger, "The gdb program").show_default();
  command.choice("--role", &options->role, "Set for the processes that gdb starts", {"debuggee", "inspector"}).hidden();
  command.list("GDB_ARGUMENTS", &options->arguments, "Arguments for gdb after --, such as: -- -batch -ex backtrace");
}

}  // namespace lockstep
