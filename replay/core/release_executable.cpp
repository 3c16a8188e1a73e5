// SPDX-License-Identifier: Apache-2.0
#include "replay/core/release_executable.hpp"

#include <fcntl.h>
#include <fmt/format.h>
#include <unistd.h>

#include <cstdio>

#include "base/child_process.hpp"
#include "base/error.hpp"
#include "base/text.hpp"
#include "journal/disk/posix_disk.hpp"

namespace lockstep {

Result<std::optional<ReleaseExecutable>> ReleaseExecutable::find(const std::string& directory, std::uint32_t release) {
  if (directory.empty()) return std::nullopt;
  auto names = LOCKSTEP_TRY(PosixDisk().list(directory));
  std::erase_if(names, [&](const std::string& name) { return !name.ends_with(fmt::format("-{}", release)); });
  if (names.empty()) return std::nullopt;
  if (names.size() > 1)
    return fail(ErrorCode::usage, fmt::format("{} has several files for release {}: {}; keep only one", directory,
                                              release, join(names, ", ")));
  const std::string file = directory + "/" + names.front();
  return std::optional(LOCKSTEP_TRY(open(file, file)));
}

Result<ReleaseExecutable> ReleaseExecutable::own() {
  return open("/proc/self/exe", program_invocation_name);
}

Result<ReleaseExecutable> ReleaseExecutable::open(const std::string& file, std::string name) {
  Descriptor opened(::open(file.c_str(), O_RDONLY | O_CLOEXEC));
  if (!opened.is_open() || ::access(file.c_str(), X_OK) != 0) return system_failure("execute", name, errno);
  return ReleaseExecutable(std::move(name), std::move(opened));
}

Error ReleaseExecutable::exec(std::vector<std::string> arguments) const {
  arguments.insert(arguments.begin(), path_);
  ::fexecve(file_.get(), argv_of(arguments).data(), environ);
  return system_failure("execute", path_, errno).error();
}

Result<int> ReleaseExecutable::run(std::vector<std::string> arguments, const std::string& output_file) const {
  arguments.insert(arguments.begin(), path_);
  std::fflush(stdout);
  ChildOptions options{descriptor_path(), std::move(arguments)};
  Descriptor output;
  if (!output_file.empty()) {
    output.reset(::open(output_file.c_str(), O_WRONLY | O_CREAT | O_TRUNC | O_CLOEXEC, 0600));
    if (!output.is_open()) return system_failure("create", output_file, errno);
    options.descriptors = {{STDOUT_FILENO, output.get()}};
  }
  const ExitStatus status = LOCKSTEP_TRY(ChildProcess::start(std::move(options))).wait();
  if (status.signal == 0) return status.code;
  return fail(ErrorCode::incomplete, fmt::format("{} {}", path_, status.text()));
}

}  // namespace lockstep
