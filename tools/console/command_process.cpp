// SPDX-License-Identifier: Apache-2.0
#include "tools/console/command_process.hpp"

#include <fmt/format.h>
#include <spawn.h>
#include <sys/resource.h>
#include <sys/socket.h>
#include <sys/stat.h>
#include <sys/wait.h>

#include <csignal>
#include <filesystem>
#include <fstream>

#include "replay/core/process_support.hpp"
#include "server/upgrade/memory_files.hpp"

namespace lockstep::console {
namespace {

constexpr const char* command_variable = "LOCKSTEP_CONSOLE_COMMAND";

Result<Descriptor> create_output_file(const char* name) {
  Descriptor file = LOCKSTEP_TRY(create_memory_file(name));
  // send() empties the file before each command. O_APPEND makes the child then write from the start of the file,
  // instead of at its old offset.
  ::fcntl(file.get(), F_SETFL, O_APPEND);
  return file;
}

}  // namespace

bool is_command_process() {
  return std::getenv(command_variable) != nullptr;
}

void prepare_command_process() {
  if (!is_command_process()) return;
  become_expendable_child();
  ::setpriority(PRIO_PROCESS, 0, ::getpriority(PRIO_PROCESS, 0) + 10);
  const rlimit no_core_dump{};
  ::setrlimit(RLIMIT_CORE, &no_core_dump);
}

Result<std::unique_ptr<CommandProcess>> CommandProcess::start(std::vector<std::string> arguments,
                                                              bool needs_directory) {
  std::unique_ptr<CommandProcess> process(new CommandProcess);
  process->output_ = LOCKSTEP_TRY(create_output_file("console output"));
  process->errors_ = LOCKSTEP_TRY(create_output_file("console errors"));
  int ends[2];
  if (::socketpair(AF_UNIX, SOCK_STREAM | SOCK_CLOEXEC, 0, ends) != 0)
    return system_failure("create", "a socket pair", errno);
  process->socket_.reset(ends[0]);
  const Descriptor child_end(ends[1]);

  arguments.insert(arguments.begin(), program_invocation_name);
  std::vector<std::string> variables{fmt::format("{}=1", command_variable)};
  if (needs_directory) process->directory_ = make_temporary_directory("lockstep-console").value_or("");
  if (!process->directory_.empty()) variables.push_back("TMPDIR=" + process->directory_);
  // The variables above take precedence, because they come first.
  for (char** each = environ; *each != nullptr; ++each) variables.emplace_back(*each);

  posix_spawn_file_actions_t files;
  posix_spawn_file_actions_init(&files);
  posix_spawn_file_actions_adddup2(&files, child_end.get(), STDIN_FILENO);
  posix_spawn_file_actions_adddup2(&files, process->output_.get(), STDOUT_FILENO);
  posix_spawn_file_actions_adddup2(&files, process->errors_.get(), STDERR_FILENO);
  posix_spawn_file_actions_addclosefrom_np(&files, STDERR_FILENO + 1);
  posix_spawnattr_t attributes;
  posix_spawnattr_init(&attributes);
  sigset_t none;
  sigemptyset(&none);
  posix_spawnattr_setsigmask(&attributes, &none);
  posix_spawnattr_setflags(&attributes, POSIX_SPAWN_SETPGROUP | POSIX_SPAWN_SETSIGMASK);
  pid_t child = 0;
  const int error =
      posix_spawn(&child, "/proc/self/exe", &files, &attributes, argv_of(arguments).data(), argv_of(variables).data());
  posix_spawnattr_destroy(&attributes);
  posix_spawn_file_actions_destroy(&files);
  if (error != 0) return system_failure("execute", program_invocation_name, error);
  process->pid_ = child;
  return process;
}

CommandProcess::~CommandProcess() {
  if (pid_ != 0) {
    ::kill(-pid_, SIGKILL);
    ::waitpid(pid_, nullptr, 0);
  }
  if (std::error_code ignored; !directory_.empty()) std::filesystem::remove_all(directory_, ignored);
}

void CommandProcess::send(const std::string& line) {
  // If the request cannot be sent, the child is killed, so that poll() reports the failure.
  if (::ftruncate(output_.get(), 0) != 0 || ::ftruncate(errors_.get(), 0) != 0 ||
      ::send(socket_.get(), (line + '\n').data(), line.size() + 1, MSG_NOSIGNAL | MSG_DONTWAIT) != std::ssize(line) + 1)
    ::kill(-pid_, SIGKILL);
}

std::optional<int> CommandProcess::poll() {
  if (unsigned char status = 0; ::recv(socket_.get(), &status, 1, MSG_DONTWAIT) == 1) return status;
  // WNOWAIT keeps the process ID reserved until the destructor has killed the process group.
  siginfo_t child{};
  if (::waitid(P_PID, static_cast<id_t>(pid_), &child, WEXITED | WNOHANG | WNOWAIT) != 0 || child.si_pid == 0)
    return std::nullopt;
  has_exited_ = true;
  return child.si_status + (child.si_code == CLD_EXITED ? 0 : 128);
}

std::uint64_t CommandProcess::output_bytes() const {
  const auto size = [](const Descriptor& file) {
    struct stat about{};
    return ::fstat(file.get(), &about) == 0 ? static_cast<std::uint64_t>(about.st_size) : 0;
  };
  return size(output_) + size(errors_);
}

std::string CommandProcess::output() const {
  return read_memory_file(output_.get(), INT32_MAX);
}

std::string CommandProcess::errors() const {
  return read_memory_file(errors_.get(), 16 << 10);
}

std::uint64_t CommandProcess::memory_bytes() const {
  // Include the command's child processes, because one of them may do the actual replay, for example of another
  // release.
  std::uint64_t largest = resident_bytes(pid_);
  std::ifstream children(fmt::format("/proc/{0}/task/{0}/children", pid_));
  for (pid_t child = 0; children >> child;) largest = std::max(largest, resident_bytes(child));
  return largest;
}

std::uint64_t resident_bytes(pid_t process) {
  std::uint64_t total_pages = 0, resident_pages = 0;
  std::ifstream(fmt::format("/proc/{}/statm", process)) >> total_pages >> resident_pages;
  return resident_pages * static_cast<std::uint64_t>(::getpagesize());
}

}  // namespace lockstep::console
