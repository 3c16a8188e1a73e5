// SPDX-License-Identifier: Apache-2.0
#include "replay/core/release_executable.hpp"

#include <fcntl.h>
#include <fmt/format.h>
#include <sys/stat.h>
#include <unistd.h>

#include <algorithm>
#include <cstdio>
#include <filesystem>

#include "base/child_process.hpp"
#include "base/error.hpp"
#include "base/text.hpp"
#include "journal/disk/posix_disk.hpp"

namespace lockstep {
namespace {

/// Fails if any user could have chosen the contents of the open file `path`, which is an entry of `directory`.
Result<void> require_trusted(const std::string& directory, const std::string& path, int descriptor) {
  const auto reject = [&](const std::string& why) {
    return fail(ErrorCode::usage, fmt::format("cannot execute {}: {}", path, why));
  };

  struct stat file{}, parent{};
  if (::fstat(descriptor, &file) != 0 || ::stat(directory.c_str(), &parent) != 0) return reject(errno_text(errno));
  if ((file.st_mode & S_IWOTH) != 0) return reject("all users can write to it; run `chmod o-w` on it");
  if (file.st_uid != 0 && file.st_uid != ::geteuid() && file.st_uid != parent.st_uid)
    return reject("its owner is not root, this user or the owner of its directory; run `chown` on it");

  // The second path differs if the entry is a symbolic link.
  for (const std::string& start : {directory + "/.", path}) {
    std::error_code error;
    std::filesystem::path at = std::filesystem::canonical(start, error);
    if (error) return reject(error.message());
    if (start == path) at = at.parent_path();

    // The sticky bit, as on /tmp, protects existing entries, but lets anyone add the next release.
    for (bool is_first = true;; at = at.parent_path(), is_first = false) {
      const uid_t child_owner = parent.st_uid;
      if (::stat(at.c_str(), &parent) != 0) return reject(errno_text(errno));
      if ((parent.st_mode & S_IWOTH) != 0 && (is_first || (parent.st_mode & S_ISVTX) == 0))
        return reject(fmt::format("all users can write to {}; run `chmod o-w` on it", at.string()));
      if ((parent.st_mode & S_IWOTH) != 0 && child_owner != 0 && child_owner != ::geteuid())
        return reject(fmt::format("another user has created its directory in {}; run `chown` on it", at.string()));
      if (at == at.root_path()) break;
    }
  }
  return {};
}

}  // namespace

Result<std::optional<ReleaseExecutable>> ReleaseExecutable::find(const std::string& directory, std::uint32_t release) {
  if (directory.empty()) return std::nullopt;
  auto names = LOCKSTEP_TRY(PosixDisk().list(directory));
  std::erase_if(names, [&](const std::string& name) { return !name.ends_with(fmt::format("-{}", release)); });
  if (names.empty()) return std::nullopt;
  if (names.size() > 1)
    return fail(ErrorCode::usage, fmt::format("{} has several files for release {}: {}; keep only one", directory,
                                              release, join(names, ", ")));
  const std::string file = directory + "/" + names.front();
  ReleaseExecutable executable = LOCKSTEP_TRY(open(file, file));
  LOCKSTEP_TRY(require_trusted(directory, file, executable.file_.get()));
  return std::optional(std::move(executable));
}

Result<std::optional<ReleaseExecutable>> ReleaseExecutable::find(const ExecutablePaths& paths, std::uint32_t release) {
  if (const auto recorded = paths.files.find(release); recorded != paths.files.end()) {
    const auto& [path, build] = recorded->second;
    auto executable = open(path, path);
    if (executable && executable->build().text() == build) {
      LOCKSTEP_TRY(require_trusted(std::filesystem::path(path).parent_path(), path, executable->file_.get()));
      return std::optional(std::move(*executable));
    }
  }

  std::error_code error;
  if (!std::filesystem::is_directory(paths.releases, error)) return std::nullopt;
  return find(paths.releases, release);
}

std::uint32_t ReleaseExecutable::newest_in(const std::string& directory) {
  std::uint32_t newest = 0;
  for (const std::string& name : PosixDisk().list(directory).value_or(std::vector<std::string>())) {
    const std::size_t dash = name.rfind('-');
    if (dash == std::string::npos) continue;
    newest = std::max(newest, parse_decimal<std::uint32_t>(name.substr(dash + 1)).value_or(0));
  }
  return newest;
}

Result<ReleaseExecutable> ReleaseExecutable::own() {
  return open("/proc/self/exe", program_invocation_name);
}

Result<ReleaseExecutable> ReleaseExecutable::open(const std::string& file, std::string name) {
  // The path may have come with the data, and opening a device can have effects.
  if (struct stat status{}; ::stat(file.c_str(), &status) == 0 && !S_ISREG(status.st_mode))
    return fail(ErrorCode::usage, fmt::format("cannot execute {}: it is not a regular file", name));

  Descriptor opened(::open(file.c_str(), O_RDONLY | O_NONBLOCK | O_CLOEXEC));
  if (!opened.is_open() || ::access(file.c_str(), X_OK) != 0) return system_failure("execute", name, errno);
  // The redirections of a child process must not replace the descriptor through which it is executed.
  constexpr int lowest_descriptor = 10;
  Descriptor moved(::fcntl(opened.get(), F_DUPFD_CLOEXEC, lowest_descriptor));
  if (!moved.is_open()) return system_failure("execute", name, errno);
  return ReleaseExecutable(std::move(name), std::move(moved));
}

std::uint64_t ReleaseExecutable::bytes() const {
  struct stat file{};
  return ::fstat(file_.get(), &file) == 0 && S_ISREG(file.st_mode) ? static_cast<std::uint64_t>(file.st_size) : 0;
}

Error ReleaseExecutable::exec(std::vector<std::string> arguments) const {
  arguments.insert(arguments.begin(), path_);
  prepare_for_exec();
  ::fexecve(file_.get(), argv_of(arguments).data(), environ);
  return system_failure("execute", path_, errno).error();
}

Result<int> ReleaseExecutable::run(std::vector<std::string> arguments, const std::string& output_file,
                                   std::vector<std::string> variables) const {
  arguments.insert(arguments.begin(), path_);
  std::fflush(stdout);
  ChildOptions options{descriptor_path(), std::move(arguments), std::move(variables)};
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
