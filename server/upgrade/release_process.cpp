// SPDX-License-Identifier: Apache-2.0
#include "server/upgrade/release_process.hpp"

#include <fcntl.h>
#include <fmt/format.h>
#include <sched.h>

#include <cerrno>
#include <cstdlib>
#include <cstring>
#include <sstream>
#include <thread>

#include "base/child_process.hpp"
#include "base/error.hpp"
#include "base/text.hpp"
#include "journal/disk/posix_disk.hpp"
#include "runtime/memory/temporary_data_limit.hpp"
#include "runtime/upgrade/migration_guard.hpp"
#include "runtime/upgrade/state_migration.hpp"
#include "server/host/memory_monitor.hpp"
#include "server/startup/cluster_services.hpp"
#include "server/upgrade/memory_files.hpp"

namespace lockstep {
namespace {

constexpr const char* migration_variable = "LOCKSTEP_MIGRATION";        // "RELEASE:SNAPSHOT_PATH" or "RELEASE:".
constexpr const char* reserve_variable = "LOCKSTEP_MIGRATION_RESERVE";  // Version 0.3.0 does not set it.
// 1 if the task has a copy of the state, and otherwise 0. Version 0.4.0 does not set it.
constexpr const char* copy_variable = "LOCKSTEP_MIGRATION_COPY";
constexpr int migration_report_descriptor = 3;
constexpr int migration_state_descriptor = 4;

/// Prepares the child process and returns its task.
MigrationTask begin_migration_process(const NodeConfig& config) {
  become_expendable_child();
  yield_memory_to_nodes();
  // Discard the log lines written so far. If the migration fails, the parent quotes stderr in its error, and these
  // lines would be irrelevant.
  if (::ftruncate(STDERR_FILENO, 0) == 0) ::lseek(STDERR_FILENO, 0, SEEK_SET);
  MigrationTask task;
  std::istringstream text(std::getenv(migration_variable));
  std::getline((text >> task.release).ignore(), task.snapshot_path, '\0');
  if (const char* const reserve = std::getenv(reserve_variable))
    task.reserved_bytes = std::strtoull(reserve, nullptr, 10);
  task.is_from_old_node = std::getenv(copy_variable) == nullptr;
  install_crash_handler();
  MigrationGuard::set_timeout(config.handler_timeout_ms);
  return task;
}

Result<void> write_migration_report(const Result<UpgradeMessage>& report) {
  return write_memory_file(migration_report_descriptor,
                           encode(report ? *report : upgrade_failure(report.error().message)));
}

/// Returns a report whose `reason` has one warning on each line.
Result<UpgradeMessage> try_snapshot(SnapshotReader& old, const Application& application, const Genesis& genesis) {
  UpgradeRecord record{.to = genesis};
  record.from = LOCKSTEP_TRY(decode_genesis(old.genesis()));
  record.new_root = LOCKSTEP_TRY(migrate_snapshot(old, application, genesis, nullptr)).root;

  // The migration has decoded the manifest too.
  const UpgradePlan plan = plan_upgrade(Manifest::decode(old.manifest()).value(), application, record.from.history);
  record.reason = join(LOCKSTEP_TRY(try_migrated_state(old, application, genesis, plan)), "\n");
  return UpgradeMessage{{.step = UpgradeStep::migrated}, record};
}

/// Starts a child that does not inherit the limit that the node sets during a slow handler.
Result<ChildProcess> start_without_data_limit(const ChildOptions& options) {
  Result<ChildProcess> child;
  TemporaryDataLimit::exempt(0, [&] { child = ChildProcess::start(options); });
  return child;
}

/// Returns the start of the last crash report, which names the source line, or else the end of the output.
std::string quote_failure(std::string_view output) {
  constexpr std::size_t max_bytes = 2048;
  if (output.ends_with('\n')) output.remove_suffix(1);

  const std::size_t crash = output.rfind(" crashed the program: ");
  if (crash == std::string_view::npos)
    return std::string(output.substr(output.size() - std::min(output.size(), max_bytes)));
  return std::string(output.substr(output.rfind('\n', crash) + 1, max_bytes));
}

}  // namespace

std::future<Result<UpgradeMessage>> ReleaseProcess::start(Job job) {
  return std::async(std::launch::async, [work = std::move(job)]() mutable {
    // The caller may be pinned to one CPU. Give this thread and the child process the CPUs of the main thread.
    if (cpu_set_t cpus; ::sched_getaffinity(::getpid(), sizeof cpus, &cpus) == 0)
      ::sched_setaffinity(0, sizeof cpus, &cpus);
    return work();
  });
}

Result<void> ReleaseProcess::require_installed(std::uint32_t release) {
  if (!executable_) executable_ = LOCKSTEP_TRY(ReleaseExecutable::find(directory_, release));
  if (executable_) return {};
  return fail(ErrorCode::usage,
              fmt::format("release {0} is not installed; copy its executable to {1}/NAME-{0}", release, directory_));
}

Result<UpgradeMessage> ReleaseProcess::migrate(const MigrationTask& task) {
  if (task.state != nullptr) {
    LOCKSTEP_TRY(require_installed(task.release));
    return run_child(task, task.state->descriptor());
  }
  // Pass the open file, because the node may delete it before the child has started.
  const Descriptor snapshot(::open(task.snapshot_path.c_str(), O_RDONLY | O_CLOEXEC));
  if (!snapshot.is_open()) return system_failure("open", task.snapshot_path, errno);
  LOCKSTEP_TRY(require_installed(task.release));
  MigrationTask check = task;
  check.snapshot_path = fmt::format("/proc/self/fd/{}", migration_state_descriptor);
  return run_child(check, snapshot.get());
}

Result<TrialReport> ReleaseProcess::run_trial(const std::string& snapshot_path, const Genesis& genesis) {
  const Descriptor input = LOCKSTEP_TRY(create_memory_file("genesis"));
  LOCKSTEP_TRY(write_memory_file(input.get(), encode(genesis)));
  ReleaseProcess process("");
  process.executable_ = LOCKSTEP_TRY(ReleaseExecutable::own());
  const UpgradeMessage report = LOCKSTEP_TRY(process.run_child({genesis.release, snapshot_path}, input.get()));
  if (report.header.step == UpgradeStep::failed) return fail(ErrorCode::incompatible, report.record.reason);

  TrialReport result{report.record.new_root, {}};
  std::istringstream warnings(report.record.reason);
  for (std::string warning; std::getline(warnings, warning);) result.warnings.push_back(warning);
  return result;
}

Result<UpgradeMessage> ReleaseProcess::run_child(const MigrationTask& task, int input) const {
  const Descriptor report = LOCKSTEP_TRY(create_memory_file("migration report"));
  const Descriptor errors = LOCKSTEP_TRY(create_memory_file("migration errors"));
  std::vector<std::string> arguments = own_arguments();
  arguments.insert(arguments.begin(), executable_->path());
  auto child = LOCKSTEP_TRY(start_without_data_limit(
      {.file = executable_->descriptor_path(),
       .arguments = std::move(arguments),
       .variables = {fmt::format("{}={}:{}", migration_variable, task.release, task.snapshot_path),
                     fmt::format("{}={}", reserve_variable, task.reserved_bytes),
                     fmt::format("{}={:d}", copy_variable, task.state != nullptr)},
       .descriptors = {{STDOUT_FILENO, ChildOptions::null_device},
                       {STDERR_FILENO, errors.get()},
                       {migration_report_descriptor, report.get()},
                       {migration_state_descriptor, input}}}));
  const ExitStatus status = LOCKSTEP_TRY(await_exit(std::move(child)));
  const std::string bytes = read_memory_file(report.get(), 1 << 20);
  if (!bytes.empty()) return decode_upgrade_message(std::as_bytes(std::span(bytes)));
  const std::string output = quote_failure(read_memory_file(errors.get(), 1 << 20));
  const std::string how = status.signal != 0 ? fmt::format("crashed ({})", ::strsignal(status.signal)) : status.text();
  return fail(ErrorCode::incomplete, fmt::format("{} {} before it finished the migration{}{}", executable_->path(), how,
                                                 output.empty() ? "" : ": ", output));
}

/// Waits for the child. Kills it if cancel() is called.
Result<ExitStatus> ReleaseProcess::await_exit(ChildProcess child) const {
  while (!is_cancelled_.load(std::memory_order_relaxed)) {
    if (const auto status = child.poll()) return *status;
    std::this_thread::sleep_for(std::chrono::milliseconds(1));
  }
  return fail(ErrorCode::incomplete, "the upgrade was cancelled");
}

bool is_migration_process() {
  return std::getenv(migration_variable) != nullptr;
}

Result<void> run_migration_process(const Application& application, const NodeConfig& config) {
  MigrationTask task = begin_migration_process(config);
  std::optional<MemorySnapshot> state;
  const char* const has_copy = std::getenv(copy_variable);
  if (task.is_final() || (has_copy != nullptr && has_copy[0] == '1'))
    task.state = &state.emplace(MemorySnapshot::adopt(Descriptor(migration_state_descriptor)));
  else
    LOCKSTEP_TRY(cluster::ClusterServices::make(config));  // Checks the key and the certificates.
  PosixDisk disk;
  SystemClock clock;
  return write_migration_report(run_migration_task(application, config, disk, clock, task));
}

Result<void> run_trial_process(const Application& application, const NodeConfig& config) {
  const MigrationTask task = begin_migration_process(config);
  const std::string input = read_memory_file(migration_state_descriptor, 1 << 20);
  const Genesis genesis = LOCKSTEP_TRY(decode_genesis(std::as_bytes(std::span(input))));
  PosixDisk disk;
  auto old = LOCKSTEP_TRY(SnapshotReader::open(disk, task.snapshot_path));
  const Result<UpgradeMessage> report = try_snapshot(old, application, genesis);
  if (!report && report.error().code != ErrorCode::incompatible) return std::unexpected(report.error());
  return write_migration_report(report);
}

}  // namespace lockstep
