// SPDX-License-Identifier: Apache-2.0
#include "replay/core/releases.hpp"

#include <fmt/format.h>

#include <bit>

#include "cluster/transport/build_id.hpp"
#include "journal/snapshot/snapshots.hpp"
#include "replay/core/replay.hpp"
#include "runtime/upgrade/state_migration.hpp"

namespace lockstep {

UpgradeRecord::Build own_build_bytes() {
  return std::bit_cast<UpgradeRecord::Build>(cluster::own_build());
}

bool Release::is_run_by(const Application& application) const {
  if (genesis.application != application.digest()) return false;
  const auto own = own_build_bytes();
  if ((start && start->new_build == own) || (end && end->old_build == own)) return true;
  if (end && end->to.application == genesis.application) return false;
  return !start || start->from.application != genesis.application || start->old_build != own;
}

Result<std::optional<Activation>> read_activation(Disk& disk, const std::string& directory, std::uint64_t index) {
  if (index == 0) return std::nullopt;
  auto reader = JournalReader::open(disk, directory, index);
  if (!reader && reader.error().code == ErrorCode::incomplete) return std::nullopt;
  if (!reader) return std::unexpected(reader.error());
  const auto batch = LOCKSTEP_TRY(reader->next());
  if (!batch) return std::nullopt;
  return activation_in(*batch);
}

Result<std::optional<Activation>> find_activation(Disk& disk, const std::string& directory, const Genesis& genesis) {
  if (genesis.frozen_batch == 0) return std::nullopt;
  auto reader = JournalReader::open(disk, directory, genesis.frozen_batch + 1);
  if (!reader && reader.error().code == ErrorCode::incomplete) reader = JournalReader::open(disk, directory, 0);
  if (!reader) return std::unexpected(reader.error());
  for (;;) {
    const auto batch = LOCKSTEP_TRY(reader->next());
    if (!batch || !is_quiet(*batch)) return std::nullopt;
    auto activation = LOCKSTEP_TRY(activation_in(*batch));
    if (activation && activation->to == genesis) return activation;
  }
}

std::optional<Genesis> newest_genesis(Disk& disk, const std::string& directory) {
  const std::uint64_t noted = load_hard_state(disk, directory).value_or(HardState{}).activation_index;
  std::optional<Genesis> of_snapshot;
  for (const std::uint64_t index : list_snapshots(disk, directory).value_or(std::vector<std::uint64_t>())) {
    const auto snapshot = read_snapshot_summary(disk, directory + "/" + snapshot_name(index));
    if (!snapshot) continue;
    if (const auto genesis = decode_genesis(snapshot->genesis())) of_snapshot = *genesis;
    if (of_snapshot && index >= noted) return of_snapshot;
    if (of_snapshot) break;
  }
  if (const auto activation = read_activation(disk, directory, noted).value_or(std::nullopt)) return activation->to;
  return of_snapshot ? of_snapshot : read_genesis(disk, directory).value_or(std::nullopt);
}

Result<std::vector<Release>> read_releases(Disk& disk, const std::string& directory) {
  std::vector<Release> releases{{.genesis = newest_genesis(disk, directory).value_or(Genesis())}};
  for (;;) {
    const auto start = LOCKSTEP_TRY(find_activation(disk, directory, releases.front().genesis));
    if (!start) return releases;
    releases.front().start = start;
    releases.insert(releases.begin(), Release{.genesis = start->from, .end = start});
  }
}

bool is_within_break(Disk& disk, const std::string& directory, const Activation& activation) {
  return load_hard_state(disk, directory).value_or(HardState{}).confirmed_break.covers(activation.position.index);
}

std::optional<SnapshotReader> find_frozen_state(Disk& disk, const std::string& directory,
                                                const Activation& activation) {
  for (const std::uint64_t index : list_snapshots(disk, directory).value_or(std::vector<std::uint64_t>())) {
    if (index < activation.to.frozen_batch || index >= activation.position.index) continue;
    const std::string path = directory + "/" + snapshot_name(index);
    auto snapshot = SnapshotReader::open(disk, path);
    const bool is_accepted =
        snapshot && (snapshot->header().root == activation.old_root || is_within_break(disk, directory, activation));
    if (is_accepted && verify_snapshot(disk, path)) return std::move(*snapshot);
  }
  return std::nullopt;
}

Result<void> seal_activation_snapshot(SnapshotWriter& writer, SnapshotHeader migrated, const JournalPosition& position,
                                      const Application& application) {
  migrated.index = position.index;
  migrated.seq = position.seq;
  migrated.time_ns = position.time_ns;
  migrated.chain = position.chain;
  LOCKSTEP_TRY(writer.seal(migrated, application.schema()));
  for (bool verified = false; !verified;) verified = LOCKSTEP_TRY(writer.verify());
  return {};
}

Result<void> write_activation_snapshot(Disk& disk, const std::string& to, SnapshotReader& frozen,
                                       const Application& application, const Activation& activation, bool checks_root) {
  auto writer = LOCKSTEP_TRY(SnapshotWriter::create(disk, to, activation.position.index));
  const SnapshotHeader migrated = LOCKSTEP_TRY(migrate_snapshot(frozen, application, activation.to, &writer));
  if (checks_root && !is_within_break(disk, to, activation)) LOCKSTEP_TRY(check_new_root(activation, migrated.root));
  LOCKSTEP_TRY(seal_activation_snapshot(writer, migrated, activation.position, application));
  return writer.publish();
}

Result<void> check_old_root(const Activation& activation, const Digest& root) {
  if (root == activation.old_root) return {};
  return fail(
      ErrorCode::diverged,
      fmt::format("the replay of release {} ends with state root {}, but the upgrade in batch {} started from {}; "
                  "replay with the executable that the node ran for that release",
                  activation.from.release, root.short_hex(), activation.position.index,
                  activation.old_root.short_hex()));
}

Result<void> check_new_root(const Activation& activation, const Digest& root) {
  if (root == activation.new_root) return {};
  return fail(
      ErrorCode::diverged,
      fmt::format("the migration to release {} gives state root {}, but batch {} records {}; use the build that ran "
                  "the upgrade, and check that its migrate() hooks are deterministic",
                  activation.to.release, root.short_hex(), activation.position.index, activation.new_root.short_hex()));
}

}  // namespace lockstep
