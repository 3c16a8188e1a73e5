// SPDX-License-Identifier: Apache-2.0
#include "tools/console/command_process.hpp"

#include <fcntl.h>
#include <fmt/format.h>
#include <sys/resource.h>
#include <sys/socket.h>
#include <sys/stat.h>

#include <csignal>
#include <filesystem>
#include <fstream>

#include "base/child_process.hpp"
#include "base/error.hpp"
#include "base/temporary_directory.hpp"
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

/// Returns the most memory that `process` or one of its descendants uses.
std::uint64_t largest_resident_bytes(pid_t process) {
  std::uint64_t largest = resident_bytes(process);
  std::ifstream children(fmt::format("/proc/{0}/task/{0}/children", process));
  for (pid_t child = 0; children >> child;) largest = std::max(largest, largest_resident_bytes(child));
  return largest;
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
  process->child_ = LOCKSTEP_TRY(ChildProcess::start({.file = "/proc/self/exe",
                                                      .arguments = std::move(arguments),
                                                      .variables = std::move(variables),
                                                      .descriptors = {{STDIN_FILENO, child_end.get()},
                                                                      {STDOUT_FILENO, process->output_.get()},
                                                                      {STDERR_FILENO, process->errors_.get()}},
                                                      .close_other_descriptors = true,
                                                      .own_process_group = true,
                                                      .reset_signals = true}));
  return process;
}

CommandProcess::~CommandProcess() {
  child_ = {};  // Ends the child before its directory is deleted.
  if (std::error_code ignored; !directory_.empty()) std::filesystem::remove_all(directory_, ignored);
}

void CommandProcess::send(const std::string& line) {
  // If the request cannot be sent, the child is killed, so that poll() reports the failure.
  if (::ftruncate(output_.get(), 0) != 0 || ::ftruncate(errors_.get(), 0) != 0 ||
      ::send(socket_.get(), (line + '\n').data(), line.size() + 1, MSG_NOSIGNAL | MSG_DONTWAIT) != std::ssize(line) + 1)
    child_.signal(SIGKILL);
}

std::optional<int> CommandProcess::poll() {
  if (unsigned char status = 0; ::recv(socket_.get(), &status, 1, MSG_DONTWAIT) == 1) return status;
  return child_.poll().transform([](const ExitStatus& status) { return status.shell_status(); });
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
  return largest_resident_bytes(child_.pid());
}

std::uint64_t resident_bytes(pid_t process) {
  std::uint64_t total_pages = 0, resident_pages = 0;
  std::ifstream(fmt::format("/proc/{}/statm", process)) >> total_pages >> resident_pages;
  return resident_pages * static_cast<std::uint64_t>(::getpagesize());
}

}  // namespace lockstep::console
