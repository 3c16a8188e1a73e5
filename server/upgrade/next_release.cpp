// SPDX-License-Identifier: Apache-2.0
#include "server/upgrade/next_release.hpp"

#include <fmt/format.h>

#include "base/text.hpp"
#include "replay/core/releases.hpp"
#include "replay/core/replay_start.hpp"
#include "runtime/upgrade/state_migration.hpp"
#include "server/config/thread_layout.hpp"
#include "server/host/memory_monitor.hpp"

namespace lockstep {
namespace {

/// An upgrade pauses writes. These are estimates for the parts of that pause that a trial migration cannot measure.
constexpr std::uint64_t copied_bytes_per_ms = 2'000'000;
constexpr std::uint64_t restart_ms = 150;

std::uint64_t image_bytes_of(const SnapshotReader& snapshot) {
  std::uint64_t bytes = 0;
  for (const SnapshotArena& arena : snapshot.arenas()) bytes += arena.image_bytes;
  return bytes;
}

struct PlannedUpgrade {
  UpgradeRecord record;
  UpgradePlan plan;
};

Result<PlannedUpgrade> describe_upgrade(const Application& application, const NodeConfig& config,
                                        const MigrationTask& task, const SnapshotReader& old,
                                        std::uint64_t frozen_batch) {
  UpgradeRecord record{.new_build = own_build_bytes()};
  record.from = LOCKSTEP_TRY(decode_genesis(old.genesis()));
  record.to = LOCKSTEP_TRY(next_release(record.from, limits_for_upgrade(config, record.from), application.digest(),
                                        application.release(), frozen_batch));
  LOCKSTEP_TRY(check_genesis(config, record.to));
  const auto manifest = Manifest::decode(old.manifest());
  if (!manifest) return fail(ErrorCode::corrupt, fmt::format("{}: {}", old.path(), manifest.error()));
  const UpgradePlan plan = plan_upgrade(*manifest, record.from, application, record.to, record.from.history);
  if (task.release <= record.from.release) record.to.executable = task.release;
  if (task.records_history) record.to.history = plan.history;
  return PlannedUpgrade{record, plan};
}

/// Migrates `state`, and checks that the disk can hold the first snapshot of the new release. Returns the root hash of
/// the migrated state.
Result<Digest> migrate_if_storable(const Application& application, const NodeConfig& config, Disk& disk,
                                   MemorySnapshot& state, const Genesis& genesis) {
  const SnapshotHeader header = LOCKSTEP_TRY(migrate_snapshot(state, application, genesis));
  const std::uint64_t needed = image_bytes_of(LOCKSTEP_TRY(state.reader())) + config.segment_bytes;
  if (const std::uint64_t available = disk.available_bytes(config.data); available < needed)
    return fail(
        ErrorCode::full,
        fmt::format("{}: the migrated state and a journal segment need {} MiB, but {} MiB are free; free disk space",
                    config.data, needed >> 20U, available >> 20U));
  return header.root;
}

/// Checks that the migration fits beside the running node. It needs a copy of the state, a second one if it converts
/// actors, and the batch buffers of the new release.
Result<void> require_memory_for(const UpgradePlan& plan, const NodeConfig& config, const MigrationTask& task,
                                std::uint64_t state_bytes) {
  const std::uint64_t copies = plan.migrated_actors.empty() ? 1 : 2;
  const std::uint64_t buffer_bytes = std::uint64_t{config.batch_buffers} * config.max_batch_bytes;
  const MemoryBudget budget{config.read_memory(), task.reserved_bytes};
  return budget.require(copies * state_bytes + buffer_bytes, "the upgrade");
}

/// Does a trial run of an upgrade: checks the configuration, and measures how long migrating and loading the state
/// take.
Result<UpgradeMessage> rehearse_upgrade(const Application& application, NodeConfig config, Disk& disk, Clock& clock,
                                        const MigrationTask& task) {
  const std::string& path = task.snapshot_path;
  auto old = LOCKSTEP_TRY(SnapshotReader::open(disk, path));
  config.executors = LOCKSTEP_TRY(resolve_executors(application, config.executors));
  auto [record, plan] = LOCKSTEP_TRY(describe_upgrade(application, config, task, old, 0));
  record.reason = plan.text();
  if (!plan.is_compatible()) return fail(ErrorCode::incompatible, join(plan.problems, "\n"));
  // `upgrade --data` needs no new number, so a standalone node can return to an executable with the same one.
  const bool is_standalone_rollback = config.cluster_node == 0 && record.to.executable != 0;
  if (plan.to == plan.from && !is_standalone_rollback)
    return fail(
        ErrorCode::incompatible,
        fmt::format("both executables declare release {}; pass {{.release = {}}} to lockstep::run in the new one",
                    plan.from, plan.from + 1));
  if (record.to.executable_number() != task.release)
    return fail(ErrorCode::usage,
                fmt::format("the next release is {0}; install the executable as NAME-{0} and run `upgrade {0}`",
                            record.to.release));
  derive_sizes(config, record.to, application.schema().size());
  LOCKSTEP_TRY(require_memory_for(plan, config, task, image_bytes_of(old)));
  auto state = LOCKSTEP_TRY(MemorySnapshot::copy_of(old));

  const std::int64_t began_ns = clock.steady_ns();
  const Digest root = LOCKSTEP_TRY(migrate_if_storable(application, config, disk, state, record.to));
  if (!plan.migrated_actors.empty()) record.new_root = root;
  auto migrated = LOCKSTEP_TRY(state.reader());
  ReplayStart start{record.to, std::move(migrated), position_of(old.header())};
  LOCKSTEP_TRY(start.execution(application, record.to,
                               {.executors = ThreadLayout(config).executors(),
                                .buffers = config.batch_buffers,
                                .max_batch_bytes = config.max_batch_bytes}));
  const std::uint64_t pause_ms = static_cast<std::uint64_t>(clock.steady_ns() - began_ns) / 1'000'000 +
                                 image_bytes_of(old) / copied_bytes_per_ms + restart_ms +
                                 (config.cluster_node != 0 ? 2 * config.election_ms : 0);
  return UpgradeMessage{{.step = UpgradeStep::rehearsed, .pause_ms = static_cast<std::uint32_t>(pause_ms)}, record};
}

}  // namespace

Result<UpgradeMessage> run_migration_task(const Application& application, const NodeConfig& config, Disk& disk,
                                          Clock& clock, const MigrationTask& task) {
  if (task.state == nullptr) return rehearse_upgrade(application, config, disk, clock, task);
  const auto old = LOCKSTEP_TRY(task.state->reader());
  UpgradeRecord record = LOCKSTEP_TRY(describe_upgrade(application, config, task, old, old.header().index)).record;
  record.old_root = old.header().root;
  record.new_root = LOCKSTEP_TRY(migrate_if_storable(application, config, disk, *task.state, record.to));
  return UpgradeMessage{{.step = UpgradeStep::migrated}, record};
}

}  // namespace lockstep
