// SPDX-License-Identifier: Apache-2.0
#include "server/upgrade/next_release.hpp"

#include <fmt/format.h>

#include <algorithm>
#include <utility>

#include "base/text.hpp"
#include "lockstep/detail/actor_header.hpp"
#include "lockstep/detail/hosted_type.hpp"
#include "replay/core/releases.hpp"
#include "replay/debugger/migration_difference.hpp"
#include "runtime/apply/execution.hpp"
#include "runtime/executor/handlers/handler_environment.hpp"
#include "runtime/executor/snapshots/snapshot_load.hpp"
#include "runtime/upgrade/state_copy.hpp"
#include "runtime/upgrade/state_migration.hpp"
#include "server/config/thread_layout.hpp"
#include "server/host/memory_monitor.hpp"
#include "server/upgrade/state_trial.hpp"

namespace lockstep {
namespace {

/// An upgrade pauses writes. These are estimates for the parts of that pause that a trial migration cannot measure.
constexpr std::uint64_t copied_bytes_per_ms = 2'000'000;
constexpr std::uint64_t loaded_bytes_per_ms = 4'000'000;
constexpr std::uint64_t loaded_entries_per_ms = 2000;  // Actors, and their entries in indexes.
constexpr std::uint64_t restart_ms = 150;

std::uint64_t image_bytes_of(std::span<const SnapshotArena> arenas) {
  std::uint64_t bytes = 0;
  for (const SnapshotArena& arena : arenas) bytes += arena.image_bytes;
  return bytes;
}

/// Returns the memory that the migration of a snapshot file needs to read it.
std::uint64_t input_bytes_of(const SnapshotReader& old) {
  const std::uint64_t largest_bytes = std::ranges::max(old.arenas(), {}, &SnapshotArena::image_bytes).image_bytes;
  return largest_bytes + 2 * old.header().table_bytes;
}

struct PlannedUpgrade {
  UpgradeRecord record;
  UpgradePlan plan;
};

Result<PlannedUpgrade> describe_upgrade(const Application& application, const NodeConfig& config,
                                        const MigrationTask& task, const SnapshotHeader& header,
                                        std::span<const std::byte> old_manifest) {
  const std::uint64_t frozen_batch = task.is_final() ? header.index : 0;
  UpgradeRecord record{.new_build = own_build_bytes()};
  record.from = LOCKSTEP_TRY(decode_genesis(encoded_genesis_of(header)));
  record.to = LOCKSTEP_TRY(next_release(record.from, limits_for_upgrade(config, record.from), application.digest(),
                                        application.release(), frozen_batch));
  LOCKSTEP_TRY(check_genesis(config, record.to));
  const auto manifest = Manifest::decode(old_manifest);
  if (!manifest)
    return fail(ErrorCode::corrupt,
                fmt::format("cannot read the manifest of the running release: {}", manifest.error()));
  const UpgradePlan plan = plan_upgrade(*manifest, record.from, application, record.to, record.from.history);
  if (task.release <= record.from.release) record.to.executable = task.release;
  if (!task.is_from_old_node) record.to.history = plan.history;
  if (!task.is_final()) record.reason = plan.text();
  return PlannedUpgrade{record, plan};
}

/// Migrates `state`, and checks that the disk can hold the first snapshot of the new release. Returns the root hash of
/// the migrated state.
Result<Digest> migrate_if_storable(const Application& application, const NodeConfig& config, Disk& disk,
                                   const MigrationTask& task, MemorySnapshot::View view, const Genesis& genesis) {
  task.state->set_memory_check([read_memory = config.read_memory, reserved = task.reserved_bytes](std::uint64_t bytes) {
    return MemoryBudget{read_memory(), reserved}.require(bytes, "the next part of the migration");
  });
  // measure_migration() has gone forward, so the roots differ if a hook keeps data from one actor to the next.
  const SnapshotContents migrated =
      LOCKSTEP_TRY(migrate_snapshot(*task.state, std::move(view), application, genesis, MigrationOrder::backward));
  const std::uint64_t needed = image_bytes_of(migrated.arenas) + migrated.header.table_bytes + config.segment_bytes;
  if (const std::uint64_t available = disk.available_bytes(config.data); available < needed)
    return fail(
        ErrorCode::full,
        fmt::format("{}: the migrated state and a journal segment need {} MiB, but {} MiB are free; free disk space",
                    config.data, needed >> 20U, available >> 20U));
  return migrated.header.root;
}

Execution::Options trial_options(const NodeConfig& config) {
  return {.executors = ThreadLayout(config).executors(),
          .buffers = config.batch_buffers,
          .max_batch_bytes = config.max_batch_bytes};
}

/// Checks that the new release can start, and that its limits admit the sessions and stored replies of `state`.
Result<void> load_tables_of(MemorySnapshot::View state, const Application& application, const NodeConfig& config,
                            const Genesis& genesis) {
  SnapshotContents tables{state.header};
  std::size_t first_arena = 0;
  for (const SnapshotShard& shard : state.shards) {
    tables.shards.push_back({shard.effects, 1, shard.tables_digest});
    tables.arenas.push_back(state.arenas[first_arena]);
    first_arena += shard.arenas;
  }
  SnapshotReader reader(MemorySnapshot::name, std::move(tables), std::move(state.memory));
  Execution::Options options = trial_options(config);
  options.last_index = state.header.index;
  LOCKSTEP_TRY(Execution::require_capacity(application, genesis, options));
  Execution execution(application, genesis, options);
  return load_snapshot(reader, execution.all_executors());
}

/// Estimates how long the switch to the new release takes.
std::uint64_t switch_ms(std::span<const SnapshotArena> arenas, const Application& application,
                        const NodeConfig& config) {
  std::uint64_t entries = 0;
  for (const SnapshotArena& arena : arenas)
    if (const ActorType* const type = application.actor(arena.actor_type))
      entries += 1 + type->indexes.size() + (type->is_listable ? 1 : 0);
  return restart_ms + entries / loaded_entries_per_ms + image_bytes_of(arenas) / loaded_bytes_per_ms +
         (config.cluster_node != 0 ? 2 * config.election_ms : 0);
}

/// Measures how long the new release takes to construct its hosted objects when it starts.
std::uint64_t construction_ms(const MemorySnapshot::View& view, const Application& application, Clock& clock) {
  std::int64_t total_ns = 0;
  for (const SnapshotArena& arena : view.arenas) {
    const ActorType* const type = application.actor(arena.actor_type);
    if (type == nullptr || arena.image_bytes == 0) continue;
    for (const detail::HostedField& field : type->hosted) {
      if (field.type->log_in(&view.image(arena)[field.arena_offset()]).version == 0) continue;
      detail::LiveObject live(*field.type, field.arena_offset());
      const std::int64_t began_ns = clock.steady_ns();
      static_cast<void>(live.load(view.image(arena)));  // The migration has reported any failure.
      total_ns += clock.steady_ns() - began_ns;
    }
  }
  return static_cast<std::uint64_t>(total_ns / 1'000'000);
}

/// Migrates the copy of the state. Before the pause, also reports how long a pause with the same work would take.
Result<UpgradeMessage> migrate_copy(const Application& application, NodeConfig config, Disk& disk, Clock& clock,
                                    const MigrationTask& task) {
  const std::int64_t began_ns = clock.steady_ns();
  MemorySnapshot::View view = LOCKSTEP_TRY(task.state->view());
  auto [record, plan] = LOCKSTEP_TRY(describe_upgrade(application, config, task, view.header, view.manifest));
  std::uint64_t copied_bytes = view.pending.empty() ? image_bytes_of(view.arenas) : 0;
  for (const PendingArena& pending : view.pending) copied_bytes += view.arenas[pending.index].image_bytes;

  const Digest old_root = view.header.root;
  record.new_root = LOCKSTEP_TRY(migrate_if_storable(application, config, disk, task, std::move(view), record.to));
  if (task.is_final()) {
    record.old_root = old_root;
    return UpgradeMessage{{.step = UpgradeStep::migrated}, record};
  }

  if (plan.migrated_actors.empty()) record.new_root = {};
  config.executors = LOCKSTEP_TRY(resolve_executors(application, config.executors));
  derive_sizes(config, record.to, application.schema().size());
  view = LOCKSTEP_TRY(task.state->view());
  std::uint64_t pause_ms = copied_bytes / copied_bytes_per_ms + switch_ms(view.arenas, application, config);
  LOCKSTEP_TRY(load_tables_of(std::move(view), application, config, record.to));
  pause_ms += static_cast<std::uint64_t>(clock.steady_ns() - began_ns) / 1'000'000;

  if (application.has_hosted_objects()) {
    HandlerEnvironment environment(record.to.hash_secret);
    environment.enter_thread();
    pause_ms += construction_ms(LOCKSTEP_TRY(task.state->view()), application, clock);
  }

  const bool widens_access = !plan.wider_access.empty() && !task.is_from_old_node;
  return UpgradeMessage{{.step = UpgradeStep::rehearsed,
                         .widens_access = widens_access,
                         .pause_ms = static_cast<std::uint32_t>(pause_ms)},
                        record};
}

/// Checks that the upgrade fits beside the running node. Only a migration can tell the sizes of converted actors.
/// Returns the root hash of that migration, or zeros if the upgrade converts no actor.
Result<Digest> measure_upgrade(const PlannedUpgrade& upgrade, const Application& application, NodeConfig config,
                               const MigrationTask& task, SnapshotReader& old) {
  constexpr std::uint64_t process_bytes = 16U << 20U;
  config.executors = LOCKSTEP_TRY(resolve_executors(application, config.executors));
  derive_sizes(config, upgrade.record.to, application.schema().size());
  const std::uint64_t fixed_bytes =
      process_bytes + Execution::memory_bytes(application, upgrade.record.to, trial_options(config));
  const MemoryBudget budget{config.read_memory(), task.reserved_bytes};
  const auto& rebuilt_types = upgrade.plan.migrated_actors;
  MeasuredMigration measured{{}, migration_memory_bytes(old.arenas(), old.arenas(), application, rebuilt_types)};
  const std::uint64_t input_bytes = input_bytes_of(old);
  // The length of an index entry depends on the actor's strings.
  const bool has_indexes =
      std::ranges::any_of(application.actors(), [](const ActorType& type) { return !type.indexes.empty(); });
  // If not even the measurement fits, the check below fails with the old sizes.
  if ((!rebuilt_types.empty() || has_indexes) && input_bytes + fixed_bytes <= budget.spare_bytes())
    measured = LOCKSTEP_TRY(measure_migration(old, application, upgrade.record.to, budget.spare_bytes() - input_bytes));
  LOCKSTEP_TRY(budget.require(measured.memory_bytes + state_trial_bytes(application, old.arenas()) + fixed_bytes,
                              "the upgrade"));
  return rebuilt_types.empty() ? Digest{} : measured.root;
}

/// Migrates `old` within the memory that the node can spare, and compares the result with the task's migrated copy.
Result<std::string> compare_with_copy(SnapshotReader& old, const Application& application, const NodeConfig& config,
                                      const MigrationTask& task, const Genesis& genesis) {
  const MemoryBudget budget{config.read_memory(), task.reserved_bytes};
  const std::uint64_t input_bytes = input_bytes_of(old);
  LOCKSTEP_TRY(budget.require(input_bytes, "the comparison"));

  return find_migration_difference(old, application, genesis, *task.state,
                                   {.max_image_bytes = budget.spare_bytes() - input_bytes});
}

Result<UpgradeMessage> run_comparison_task(const Application& application, const NodeConfig& config, Disk& disk,
                                           const MigrationTask& task) {
  auto old = LOCKSTEP_TRY(SnapshotReader::open(disk, task.snapshot_path));
  UpgradeRecord record = LOCKSTEP_TRY(describe_upgrade(application, config, task, old.header(), old.manifest())).record;
  record.reason = LOCKSTEP_TRY(compare_with_copy(old, application, config, task, record.to));
  return UpgradeMessage{{.step = UpgradeStep::migrated}, record};
}

/// Checks the plan, the release numbers, the memory and the migrated state.
Result<UpgradeMessage> check_upgrade(const Application& application, const NodeConfig& config, Disk& disk, Clock& clock,
                                     MigrationTask task) {
  auto old = LOCKSTEP_TRY(SnapshotReader::open(disk, task.snapshot_path));
  PlannedUpgrade upgrade = LOCKSTEP_TRY(describe_upgrade(application, config, task, old.header(), old.manifest()));
  auto& [record, plan] = upgrade;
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

  record.new_root = LOCKSTEP_TRY(measure_upgrade(upgrade, application, config, task, old));
  const std::vector<std::string> warnings = LOCKSTEP_TRY(try_migrated_state(old, application, record.to, plan));
  plan.warnings.append_range(warnings);
  record.reason = plan.text();
  if (!task.is_from_old_node) return UpgradeMessage{{.step = UpgradeStep::rehearsed}, record};

  StateCopy copy(LOCKSTEP_TRY(MemorySnapshot::create()));
  LOCKSTEP_TRY(copy.update(old));
  task.state = &copy.snapshot();
  UpgradeMessage report = LOCKSTEP_TRY(migrate_copy(application, config, disk, clock, task));
  const auto find_difference = [&] { return compare_with_copy(old, application, config, task, record.to); };
  LOCKSTEP_TRY(require_same_migration(record.new_root, report.record.new_root, find_difference));
  return report;
}

}  // namespace

Result<UpgradeMessage> run_migration_task(const Application& application, const NodeConfig& config, Disk& disk,
                                          Clock& clock, const MigrationTask& task) {
  if (task.state == nullptr) return check_upgrade(application, config, disk, clock, task);
  if (task.is_comparison) return run_comparison_task(application, config, disk, task);
  return migrate_copy(application, config, disk, clock, task);
}

}  // namespace lockstep
