// SPDX-License-Identifier: Apache-2.0
#include "server/startup/unfence.hpp"

#include <fmt/format.h>

#include <algorithm>
#include <vector>

#include "journal/disk/directory_lock.hpp"
#include "journal/format/directory.hpp"
#include "journal/format/hard_state.hpp"
#include "journal/format/hash_log.hpp"
#include "journal/snapshot/snapshots.hpp"
#include "runtime/cluster/divergence/marker_files.hpp"
#include "runtime/crash/crash_record.hpp"
#include "runtime/storage/checkpoint_agent.hpp"

namespace lockstep::cluster {
namespace {

bool has_file(Disk& disk, const std::string& directory, const std::string& name) {
  const auto names = disk.list(directory);
  return names && std::ranges::find(*names, name) != names->end();
}

/// Chooses the folder in which to archive the diverged state. Reuses a folder that an interrupted unfence() left.
std::string choose_folder(Disk& disk, const std::string& directory, std::uint64_t batch) {
  std::string folder = fmt::format("{}/{}-{}", directory, evidence_name, batch);
  for (int again = 2; has_file(disk, folder, evidence_name); ++again)
    folder = fmt::format("{}/{}-{}.{}", directory, evidence_name, batch, again);
  return folder;
}

/// Writes a new hash log that holds only hashes confirmed by a majority. Safe to repeat after a crash.
Result<void> begin_hash_log(Disk& disk, const std::string& directory, const HardState& state,
                            const std::vector<HashEntry>& old_entries, const Fence& fence) {
  auto log = LOCKSTEP_TRY(HashLog::open(disk, directory, state.cluster_id, state.replica_id, UINT64_MAX));
  if (state.snapshot_index < fence.batch) {
    for (const HashEntry& entry : old_entries)
      if (entry.index <= state.snapshot_index) LOCKSTEP_TRY(log.append(entry));
    // Add the majority's hash, so that the next replay is checked against it. HashKind::resumed tells the replay that
    // the hashes between the snapshot and this entry are missing on purpose.
    if (fence.majority) LOCKSTEP_TRY(log.append(hash_entry(*fence.majority, HashKind::resumed, false)));
  }
  return log.sync();
}

Result<void> move_snapshots(Disk& disk, const std::string& directory, const std::string& folder,
                            std::uint64_t agreed_index) {
  const auto found = LOCKSTEP_TRY(list_snapshots(disk, directory));
  for (const std::uint64_t index : found) {
    if (index <= agreed_index) continue;
    const std::string name = snapshot_name(index);
    LOCKSTEP_TRY(disk.rename(directory + "/" + name, folder + "/" + name));
  }
  return {};
}

/// Erases the hard state's record of which executable last ran the journal. The operator may restart with a corrected
/// executable, and startup must not require it to reproduce the results of the faulty one.
Result<void> forget_last_build(Disk& disk, const std::string& directory) {
  auto file = LOCKSTEP_TRY(HardStateFile::open(disk, directory));
  HardState next = file.value();
  next.last_build = {};
  return file.store(next);
}

Result<void> archive_diverged_state(Disk& disk, const std::string& directory, const std::string& folder,
                                    const HardState& state, const Fence& fence) {
  const auto sync = [&]() -> Result<void> {
    LOCKSTEP_TRY(disk.sync_directory(folder));
    return disk.sync_directory(directory);
  };
  const auto move = [&](const char* name) { return disk.rename(directory + "/" + name, folder + "/" + name); };
  LOCKSTEP_TRY(forget_last_build(disk, directory));
  LOCKSTEP_TRY(disk.make_directory(folder));
  if (has_file(disk, directory, hash_log_name) && !has_file(disk, folder, hash_log_name))
    LOCKSTEP_TRY(move(hash_log_name));
  LOCKSTEP_TRY(move_snapshots(disk, directory, folder, state.snapshot_index));
  LOCKSTEP_TRY(sync());
  std::vector<HashEntry> old_entries;
  if (has_file(disk, folder, hash_log_name))
    if (auto content = read_hash_log(disk, folder)) old_entries = std::move(content->entries);
  LOCKSTEP_TRY(begin_hash_log(disk, directory, state, old_entries, fence));
  LOCKSTEP_TRY(move(evidence_name));
  return sync();
}

}  // namespace

Result<Unfenced> unfence(Disk& disk, const std::string& directory) {
  LOCKSTEP_TRY(require_journal(disk, directory));
  const auto lock = LOCKSTEP_TRY(DirectoryLock::take(disk, directory));
  const auto state = LOCKSTEP_TRY(load_hard_state(disk, directory));
  const auto evidence = LOCKSTEP_TRY(read_evidence(disk, directory));
  const CrashRecord record = LOCKSTEP_TRY(CrashFile::read(disk, directory));
  const bool differed = evidence.fence || evidence.is_undecided;
  if (record.vote.is_cast != 0)
    return fail(ErrorCode::usage,
                fmt::format("{}: the member has voted on a skip, and another member may know the decision; start all "
                            "members, or use `skip --confirm` or `cluster force-reconfigure` if one is lost",
                            directory));
  if (!differed && !record.crash.halts())
    return fail(ErrorCode::usage,
                fmt::format("{}: nothing to unfence: no divergence or repeated crash is recorded", directory));
  Unfenced unfenced;
  unfenced.from_snapshot = state.snapshot_index;
  if (record.crash.halts()) unfenced.crashed_at = record.crash.invocation.id.text();
  if (differed) {
    const Fence fence = evidence.fence.value_or(Fence{evidence.undecided_at, {}});
    unfenced.diverged_at = fence.batch;
    unfenced.is_compared = fence.majority.has_value() && state.snapshot_index < fence.batch;
    unfenced.evidence = choose_folder(disk, directory, fence.batch);
    LOCKSTEP_TRY(archive_diverged_state(disk, directory, unfenced.evidence, state, fence));
  }
  LOCKSTEP_TRY(CrashFile::forget_crash(disk, directory));
  return unfenced;
}

}  // namespace lockstep::cluster
