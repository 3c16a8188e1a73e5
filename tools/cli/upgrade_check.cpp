// SPDX-License-Identifier: Apache-2.0
#include "tools/cli/upgrade_check.hpp"

#include <fmt/format.h>

#include <nlohmann/json.hpp>

#include "journal/disk/posix_disk.hpp"
#include "replay/stored_manifest.hpp"
#include "runtime/upgrade/state_migration.hpp"
#include "server/upgrade/release_process.hpp"
#include "tools/cli/output.hpp"

namespace lockstep {
namespace {

struct CheckedUpgrade {
  UpgradePlan plan;
  bool has_tried_migration = false;
};

/// Migrates the snapshot without saving the result. If the migration runs the application's migrate() hooks, a second
/// process repeats it. Both must produce the same state hash, which checks that the hooks are deterministic.
Result<void> try_migration(SnapshotReader& snapshot, const Application& application, const UpgradePlan& plan) {
  const Genesis old = LOCKSTEP_TRY(decode_genesis(snapshot.genesis()));
  const Genesis genesis =
      LOCKSTEP_TRY(next_release(old, old, application.digest(), application.release(), snapshot.header().index));
  std::optional<Digest> trial_root;
  if (!plan.migrated_actors.empty()) trial_root = LOCKSTEP_TRY(ReleaseProcess::run_trial(snapshot.path(), genesis));
  const Digest root = LOCKSTEP_TRY(migrate_snapshot(snapshot, application, genesis, nullptr)).root;
  return require_same_migration(trial_root.value_or(root), root);
}

Result<CheckedUpgrade> check_upgrade_from(const Application* application, const std::string& path) {
  if (application == nullptr)
    return fail(ErrorCode::usage, "'upgrade --check' needs actor code; run it with the executable of the new release");
  LOCKSTEP_TRY(require_schemas(*application));
  PosixDisk disk;
  const Manifest old = LOCKSTEP_TRY(read_manifest(disk, path));
  CheckedUpgrade checked{plan_upgrade(old, *application)};
  auto snapshot = SnapshotReader::open(disk, path);
  checked.has_tried_migration = snapshot && checked.plan.is_compatible();
  if (!checked.has_tried_migration) return checked;

  const auto migrated = try_migration(*snapshot, *application, checked.plan);
  if (migrated) return checked;
  if (migrated.error().code != ErrorCode::incompatible) return std::unexpected(migrated.error());
  checked.plan.problems.push_back(migrated.error().message);
  return checked;
}

void print_checked_upgrade(const CheckedUpgrade& checked) {
  const UpgradePlan& plan = checked.plan;
  fmt::print("{}", plan.text());
  if (!plan.is_compatible()) return fmt::print("INCOMPATIBLE: correct the problems listed above\n");
  if (plan.from == plan.to && !plan.changes.empty())
    fmt::print("to upgrade running nodes, pass {{.release = {}}} to lockstep::run()\n", plan.from + 1);
  fmt::print("compatible: {}\n", checked.has_tried_migration ? "the trial migration of the snapshot succeeded"
                                                             : "pass a snapshot file to also check the stored values");
}

}  // namespace

ExitCode check_upgrade(const Application* application, const std::string& path, bool json) {
  constexpr const char* json_schema = "lockstep.upgrade-check/1";
  const auto checked = check_upgrade_from(application, path);
  if (!checked && json) print_json_line({{"schema", json_schema}, {"error", checked.error().message}});
  if (!checked) return report(checked.error());
  const UpgradePlan& plan = checked->plan;
  if (json) {
    print_json_line({{"schema", json_schema},
                     {"compatible", plan.is_compatible()},
                     {"from", plan.from},
                     {"to", plan.to},
                     {"changes", plan.changes},
                     {"problems", plan.problems},
                     {"migrated_actors", plan.migrated_actors},
                     {"tried_migration", checked->has_tried_migration}});
  } else {
    print_checked_upgrade(*checked);
  }
  return plan.is_compatible() ? ExitCode::success : ExitCode::incompatible;
}

}  // namespace lockstep
