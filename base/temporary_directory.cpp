// SPDX-License-Identifier: Apache-2.0
#include "base/temporary_directory.hpp"

#include <fcntl.h>
#include <unistd.h>

#include <cerrno>
#include <csignal>
#include <cstdlib>
#include <filesystem>

namespace lockstep {
namespace {

std::string temporary_root(const char* preferred) {
  if (const char* const chosen = std::getenv("TMPDIR"); chosen != nullptr && *chosen != '\0') return chosen;
  for (const char* const each : {preferred, "/tmp"})
    if (::access(each, W_OK) == 0) return each;
  return "/dev/shm";
}

Result<std::string> make_directory_in(std::string path, std::string_view prefix) {
  path.append("/").append(prefix).append("-XXXXXX");
  if (::mkdtemp(path.data()) == nullptr) return system_failure("create", path, errno);
  return path;
}

[[noreturn]] void remove_when_unused(const std::string& path, int pipe) {
  ::setsid();
  std::signal(SIGTERM, SIG_IGN);
  ::dup2(pipe, STDIN_FILENO);
  ::closefrom(STDOUT_FILENO);
  for (char byte = 0; ::read(STDIN_FILENO, &byte, 1) < 0 && errno == EINTR;) continue;
  std::error_code ignored;
  std::filesystem::remove_all(path, ignored);
  ::_exit(0);
}

}  // namespace

Result<std::string> make_temporary_directory(std::string_view prefix) {
  return make_directory_in(temporary_root("/tmp"), prefix);
}

std::string large_temporary_root() {
  return temporary_root("/var/tmp");
}

Result<Descriptor> make_anonymous_file() {
  std::string path = large_temporary_root() + "/lockstep-XXXXXX";
  Descriptor file(::mkostemp(path.data(), O_CLOEXEC));
  if (!file.is_open()) return system_failure("create", path, errno);
  ::unlink(path.c_str());
  return file;
}

Result<TemporaryDirectory> TemporaryDirectory::create(std::string_view prefix, const std::string& parent) {
  TemporaryDirectory directory(LOCKSTEP_TRY(make_directory_in(std::filesystem::absolute(parent), prefix)));
  int ends[2];
  if (::pipe(ends) != 0) return system_failure("create", "a pipe", errno);
  const Descriptor watched(ends[0]);
  directory.is_in_use_.reset(ends[1]);
  if (::fork() == 0) remove_when_unused(directory.path_, watched.get());
  return directory;
}

TemporaryDirectory::~TemporaryDirectory() {
  if (std::error_code ignored; !path_.empty()) std::filesystem::remove_all(path_, ignored);
}

}  // namespace lockstep
