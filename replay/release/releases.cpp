// SPDX-License-Identifier: Apache-2.0
#include "replay/release/releases.hpp"

#include <bit>

#include "journal/snapshot/snapshots.hpp"
#include "replay/replay.hpp"
#include "runtime/cluster/transport/build_id.hpp"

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
    const auto snapshot = SnapshotReader::open(disk, directory + "/" + snapshot_name(index));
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

}  // namespace lockstep
