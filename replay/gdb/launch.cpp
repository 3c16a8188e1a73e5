// SPDX-License-Identifier: Apache-2.0
#include "replay/gdb/launch.hpp"

#include <fmt/format.h>
#include <spawn.h>
#include <sys/wait.h>
#include <unistd.h>

#include <cerrno>
#include <filesystem>
#include <fstream>

#include "base/json_text.hpp"
#include "base/system_error.hpp"
#include "replay/gdb_modules.hpp"
#include "replay/process_support.hpp"

namespace lockstep::gdb {
namespace {

Result<void> check_debugger(const std::string& debugger) {
  std::vector<std::string> probe{debugger, "-nx", "-batch", "-ex", "python gdb.BreakpointLocation"};
  pid_t child = 0;
  if (const int error = posix_spawnp(&child, debugger.c_str(), nullptr, nullptr, argv_of(probe).data(), environ))
    return fail(ErrorCode::unsupported,
                fmt::format("cannot run {}: {}; install gdb (apt install gdb), or pass its path with --gdb", debugger,
                            errno_text(error)));
  int status = 0;
  if (waitpid(child, &status, 0) == child && status == 0) return {};
  return fail(ErrorCode::unsupported, fmt::format("{} is not gdb 13 or newer with Python support; install the full gdb "
                                                  "package, or pass another path with --gdb",
                                                  debugger));
}

/// Writes the Python package to a new directory and returns the directory. gdb deletes the directory later.
Result<std::string> write_package() {
  std::string directory = LOCKSTEP_TRY(make_temporary_directory("lockstep-gdb"));
  std::filesystem::create_directory(directory + "/lockstep_gdb");
  for (const auto& [name, text] : python_modules) {
    const std::string path = fmt::format("{}/lockstep_gdb/{}", directory, name);
    if (!(std::ofstream(path) << text).flush()) return system_failure("write", path, errno);
  }
  return directory;
}

}  // namespace

Result<void> launch(const LaunchOptions& options) {
  LOCKSTEP_TRY(check_debugger(options.debugger));
  const std::string package = LOCKSTEP_TRY(write_package());
  const std::vector<std::string> replay{std::filesystem::read_symlink("/proc/self/exe"), "replay", "gdb", "--data",
                                        std::filesystem::absolute(options.data)};
  // Quote the arguments as JSON, because JSON strings and arrays are also valid Python literals.
  const std::string start = fmt::format(
      "python import sys; sys.path.insert(0, {0}); import lockstep_gdb.commands; lockstep_gdb.commands.start({0}, {1}, "
      "{2}, {3})",
      json_text(package), json_text(replay), json_text(options.position), json_text(options.watch));
  std::vector<std::string> command{options.debugger, "-quiet", replay.front(), "-ex", start};
  command.insert(command.end(), options.arguments.begin(), options.arguments.end());
  execvp(options.debugger.c_str(), argv_of(command).data());
  return system_failure("run", options.debugger, errno);
}

}  // namespace lockstep::gdb
