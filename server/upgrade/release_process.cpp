// SPDX-License-Identifier: Apache-2.0
#include "server/upgrade/release_process.hpp"

#include <fcntl.h>
#include <fmt/format.h>
#include <poll.h>
#include <sched.h>

#include <cerrno>
#include <chrono>
#include <cstdlib>
#include <cstring>
#include <sstream>
#include <thread>

#include "base/child_process.hpp"
#include "base/error.hpp"
#include "base/text.hpp"
#include "journal/disk/posix_disk.hpp"
#include "replay/debugger/migration_difference.hpp"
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
// 1 for a comparison, and otherwise 0. Version 0.6.0 ignores it. A comparison therefore sets copy_variable to 0, so
// that such an executable only repeats its check of the snapshot.
constexpr const char* comparison_variable = "LOCKSTEP_MIGRATION_COMPARISON";
constexpr int migration_report_descriptor = 3;
constexpr int migration_state_descriptor = 4;
constexpr int compared_snapshot_descriptor = 5;

bool is_variable_on(const char* name) {
  const char* const value = std::getenv(name);
  return value != nullptr && value[0] == '1';
}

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
  task.is_comparison = is_variable_on(comparison_variable);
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

Result<ChildProcess> start_migration_process(const ReleaseExecutable& executable, const MigrationTask& task,
                                             std::vector<ChildOptions::Redirection> descriptors) {
  std::vector<std::string> arguments = own_arguments();
  arguments.insert(arguments.begin(), executable.path());
  descriptors.push_back({STDOUT_FILENO, ChildOptions::null_device});
  return start_without_data_limit(
      {.file = executable.descriptor_path(),
       .arguments = std::move(arguments),
       .variables = {fmt::format("{}={}:{}", migration_variable, task.release, task.snapshot_path),
                     fmt::format("{}={}", reserve_variable, task.reserved_bytes),
                     fmt::format("{}={:d}", copy_variable, task.state != nullptr && !task.is_comparison),
                     fmt::format("{}={:d}", comparison_variable, task.is_comparison)},
       .descriptors = std::move(descriptors)});
}

Result<Descriptor> create_genesis_file(const Genesis& genesis) {
  Descriptor file = LOCKSTEP_TRY(create_memory_file("genesis"));
  LOCKSTEP_TRY(write_memory_file(file.get(), encode(genesis)));
  return file;
}

Result<void> write_to_parent(std::span<const std::byte> bytes) {
  while (!bytes.empty()) {
    const ssize_t written = ::write(migration_report_descriptor, bytes.data(), bytes.size());
    if (written < 0 && errno != EINTR) return system_failure("write", "the pipe to the upgrade command", errno);
    if (written > 0) bytes = bytes.subspan(static_cast<std::size_t>(written));
  }
  return {};
}

Result<void> read_from_child(int pipe, std::span<std::byte> into) {
  while (!into.empty()) {
    const ssize_t got = ::read(pipe, into.data(), into.size());
    if (got == 0) return fail(ErrorCode::incomplete, "the second process ended before it finished the migration");
    if (got < 0 && errno != EINTR) return system_failure("read", "the pipe from the second process", errno);
    if (got > 0) into = into.subspan(static_cast<std::size_t>(got));
  }
  return {};
}

Result<void> send_converted_image(const MigratedArena& arena) {
  if (!arena.is_converted) return {};
  const std::uint64_t bytes = arena.image.size();
  LOCKSTEP_TRY(write_to_parent(object_bytes(bytes)));
  return write_to_parent(arena.image);
}

Result<void> receive_converted_image(int pipe, const ActorType& type, std::vector<std::byte>& image) {
  std::uint64_t bytes = 0;
  LOCKSTEP_TRY(read_from_child(pipe, std::as_writable_bytes(std::span(&bytes, 1))));
  if (bytes == 0 || bytes > type.arena_bytes)
    return fail(ErrorCode::corrupt, fmt::format("the second process sent a {} of {} bytes", type.name, bytes));

  image.resize(bytes);
  return read_from_child(pipe, image);
}

/// Waits until a second after the child's first image. Otherwise a hook could read the same time in both processes.
void give_child_head_start(int pipe) {
  pollfd readable{.fd = pipe, .events = POLLIN, .revents = 0};
  while (::poll(&readable, 1, -1) < 0 && errno == EINTR) continue;
  std::this_thread::sleep_for(std::chrono::seconds(1));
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
  if (task.state != nullptr && !task.is_comparison) {
    LOCKSTEP_TRY(require_installed(task.release));
    return run_child(task, {{migration_state_descriptor, task.state->descriptor()}});
  }
  // Pass the open file, because the node may delete it before the child has started.
  const Descriptor snapshot(::open(task.snapshot_path.c_str(), O_RDONLY | O_CLOEXEC));
  if (!snapshot.is_open()) return system_failure("open", task.snapshot_path, errno);
  LOCKSTEP_TRY(require_installed(task.release));

  const int snapshot_descriptor = task.is_comparison ? compared_snapshot_descriptor : migration_state_descriptor;
  std::vector<ChildOptions::Redirection> inputs{{snapshot_descriptor, snapshot.get()}};
  if (task.is_comparison) inputs.push_back({migration_state_descriptor, task.state->descriptor()});
  MigrationTask in_child = task;
  in_child.snapshot_path = fmt::format("/proc/self/fd/{}", snapshot_descriptor);
  return run_child(in_child, std::move(inputs));
}

Result<TrialReport> ReleaseProcess::run_trial(const std::string& snapshot_path, const Genesis& genesis) {
  const Descriptor input = LOCKSTEP_TRY(create_genesis_file(genesis));
  ReleaseProcess process("");
  process.executable_ = LOCKSTEP_TRY(ReleaseExecutable::own());
  const UpgradeMessage report =
      LOCKSTEP_TRY(process.run_child({genesis.release, snapshot_path}, {{migration_state_descriptor, input.get()}}));
  if (report.header.step == UpgradeStep::failed) return fail(ErrorCode::incompatible, report.record.reason);

  TrialReport result{report.record.new_root, {}};
  std::istringstream warnings(report.record.reason);
  for (std::string warning; std::getline(warnings, warning);) result.warnings.push_back(warning);
  return result;
}

Result<std::string> ReleaseProcess::find_difference(SnapshotReader& old, const Application& application,
                                                    const Genesis& genesis) {
  int ends[2] = {};
  if (::pipe2(ends, O_CLOEXEC) != 0) return system_failure("create", "a pipe", errno);
  const Descriptor read_end(ends[0]);
  Descriptor write_end(ends[1]);

  const Descriptor input = LOCKSTEP_TRY(create_genesis_file(genesis));
  const ReleaseExecutable executable = LOCKSTEP_TRY(ReleaseExecutable::own());
  const MigrationTask task{.release = genesis.release, .snapshot_path = old.path(), .is_comparison = true};
  const ChildProcess child = LOCKSTEP_TRY(start_migration_process(executable, task,
                                                                  {{STDERR_FILENO, ChildOptions::null_device},
                                                                   {migration_report_descriptor, write_end.get()},
                                                                   {migration_state_descriptor, input.get()}}));
  write_end.reset();
  give_child_head_start(read_end.get());

  std::vector<std::byte> image;
  const auto image_of_child = [&](const MigratedArena& actor) -> Result<std::span<const std::byte>> {
    LOCKSTEP_TRY(receive_converted_image(read_end.get(), *application.actor(actor.actor_type), image));
    return image;
  };
  return find_migration_difference(old, application, genesis, image_of_child);
}

Result<UpgradeMessage> ReleaseProcess::run_child(const MigrationTask& task,
                                                 std::vector<ChildOptions::Redirection> inputs) const {
  const Descriptor report = LOCKSTEP_TRY(create_memory_file("migration report"));
  const Descriptor errors = LOCKSTEP_TRY(create_memory_file("migration errors"));
  inputs.push_back({STDERR_FILENO, errors.get()});
  inputs.push_back({migration_report_descriptor, report.get()});
  auto child = LOCKSTEP_TRY(start_migration_process(*executable_, task, std::move(inputs)));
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
  if (task.is_final() || task.is_comparison || is_variable_on(copy_variable))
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
  if (task.is_comparison) return visit_migration(old, application, genesis, send_converted_image);

  const Result<UpgradeMessage> report = try_snapshot(old, application, genesis);
  if (!report && report.error().code != ErrorCode::incompatible) return std::unexpected(report.error());
  return write_migration_report(report);
}

}  // namespace lockstep
