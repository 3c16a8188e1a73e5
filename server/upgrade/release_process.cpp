// SPDX-License-Identifier: Apache-2.0
#include "server/upgrade/release_process.hpp"

#include <fmt/format.h>
#include <sched.h>
#include <spawn.h>
#include <sys/prctl.h>
#include <sys/wait.h>

#include <csignal>
#include <cstdlib>
#include <cstring>
#include <fstream>
#include <sstream>
#include <thread>

#include "journal/disk/posix_disk.hpp"
#include "replay/process_support.hpp"
#include "server/cluster_services.hpp"
#include "server/upgrade/memory_files.hpp"

namespace lockstep {
namespace {

constexpr const char* migration_variable = "LOCKSTEP_MIGRATION";  // "RELEASE:SNAPSHOT_PATH" or "RELEASE:".
constexpr int migration_report_descriptor = 3;
constexpr int migration_state_descriptor = 4;

}  // namespace

std::future<Result<UpgradeMessage>> ReleaseProcess::start(Job job) {
  return std::async(std::launch::async, [work = std::move(job)]() mutable {
    // The caller may be pinned to one CPU. Give this thread and the child process the CPUs of the main thread.
    if (cpu_set_t cpus; ::sched_getaffinity(::getpid(), sizeof cpus, &cpus) == 0)
      ::sched_setaffinity(0, sizeof cpus, &cpus);
    return work();
  });
}

Result<UpgradeMessage> ReleaseProcess::migrate(const MigrationTask& task) {
  if (!executable_) executable_ = LOCKSTEP_TRY(ReleaseExecutable::find(directory_, task.release));
  if (!executable_)
    return fail(ErrorCode::usage, fmt::format("release {0} is not installed; copy its executable to {1}/NAME-{0}",
                                              task.release, directory_));
  const Descriptor report = LOCKSTEP_TRY(create_memory_file("migration report"));
  const Descriptor errors = LOCKSTEP_TRY(create_memory_file("migration errors"));
  const pid_t child = LOCKSTEP_TRY(spawn(task, report.get(), errors.get()));
  const int status = LOCKSTEP_TRY(await_exit(child, task.timeout_ms));
  const std::string bytes = read_memory_file(report.get(), 1 << 20);
  if (status == 0 && !bytes.empty()) return decode_upgrade_message(std::as_bytes(std::span(bytes)));
  std::string output = read_memory_file(errors.get(), 2048);
  if (output.ends_with('\n')) output.pop_back();
  const std::string how = WIFSIGNALED(status) ? fmt::format("crashed ({})", ::strsignal(WTERMSIG(status)))
                                              : fmt::format("exited with status {}", WEXITSTATUS(status));
  return fail(ErrorCode::incomplete,
              fmt::format("{} {}{}{}", executable_->path(), how, output.empty() ? "" : ": ", output));
}

Result<pid_t> ReleaseProcess::spawn(const MigrationTask& task, int report, int errors) const {
  std::vector<std::string> arguments = own_arguments();
  arguments.insert(arguments.begin(), executable_->path());
  std::vector<std::string> variables{fmt::format("{}={}:{}", migration_variable, task.release, task.snapshot_path)};
  for (char** each = environ; *each != nullptr; ++each) variables.emplace_back(*each);

  posix_spawn_file_actions_t files;
  posix_spawn_file_actions_init(&files);
  posix_spawn_file_actions_addopen(&files, STDOUT_FILENO, "/dev/null", O_WRONLY, 0);
  posix_spawn_file_actions_adddup2(&files, errors, STDERR_FILENO);
  posix_spawn_file_actions_adddup2(&files, report, migration_report_descriptor);
  if (task.state != nullptr)
    posix_spawn_file_actions_adddup2(&files, task.state->descriptor(), migration_state_descriptor);
  pid_t child = 0;
  const int error = posix_spawn(&child, executable_->descriptor_path().c_str(), &files, nullptr,
                                argv_of(arguments).data(), argv_of(variables).data());
  posix_spawn_file_actions_destroy(&files);
  if (error != 0) return system_failure("execute", executable_->path(), error);
  return child;
}

/// Returns the wait status. Kills a child that is late or no longer needed.
Result<int> ReleaseProcess::await_exit(pid_t child, std::uint64_t timeout_ms) const {
  const auto deadline = std::chrono::steady_clock::now() + std::chrono::milliseconds(timeout_ms);
  while (!is_cancelled_.load(std::memory_order_relaxed) && std::chrono::steady_clock::now() < deadline) {
    int status = 0;
    if (::waitpid(child, &status, WNOHANG) != 0) return status;
    std::this_thread::sleep_for(std::chrono::milliseconds(1));
  }
  ::kill(child, SIGKILL);
  ::waitpid(child, nullptr, 0);
  return fail(ErrorCode::incomplete,
              fmt::format("{} did not finish within {} ms; check its migrate hooks, or raise --max-pause",
                          executable_->path(), timeout_ms));
}

bool is_migration_process() {
  return std::getenv(migration_variable) != nullptr;
}

Result<void> run_migration_process(const Application& application, const NodeConfig& config) {
  ::prctl(PR_SET_PDEATHSIG, SIGKILL);
  std::ofstream("/proc/self/oom_score_adj") << 1000;  // If memory runs out, the kernel kills this process first.
  MigrationTask task;
  std::istringstream text(std::getenv(migration_variable));
  std::getline((text >> task.release).ignore(), task.snapshot_path, '\0');
  std::optional<MemorySnapshot> state;
  if (task.snapshot_path.empty())
    task.state = &state.emplace(MemorySnapshot::adopt(Descriptor(migration_state_descriptor)));
  else if (config.cluster_node != 0)
    LOCKSTEP_TRY(cluster::ClusterServices::make(config));  // Checks the key and the certificates.
  PosixDisk disk;
  SystemClock clock;
  const auto report = run_migration_task(application, config, disk, clock, task);
  return write_memory_file(migration_report_descriptor,
                           encode(report ? *report : upgrade_failure(report.error().message)));
}

}  // namespace lockstep
