// SPDX-License-Identifier: Apache-2.0
#include "cluster/recovery/start_steps.hpp"

#include <fmt/format.h>

#include <algorithm>
#include <bit>

#include "base/log.hpp"
#include "cluster/recovery/member_state.hpp"
#include "cluster/transport/build_id.hpp"
#include "journal/disk/directory_lock.hpp"
#include "journal/disk/replace_file.hpp"
#include "journal/format/hash_log.hpp"
#include "journal/read/reader.hpp"
#include "journal/repair/skips.hpp"
#include "journal/snapshot/snapshots.hpp"
#include "lockstep/detail/assert.hpp"

namespace lockstep::cluster {
namespace {

using BeforeBreak = std::function<void(std::uint64_t batch)>;

/// The name of each archive, and of the report in it.
constexpr const char* archive_name = "diverged";

bool has_file(Disk& disk, const std::string& directory, const std::string& name) {
  const auto names = disk.list(directory);
  return names && std::ranges::contains(*names, name);
}

/// A folder without a report is that of an interrupted step, and is used again.
std::string archive_folder(Disk& disk, const std::string& directory, std::uint64_t batch) {
  std::string folder = fmt::format("{}/{}-{}", directory, archive_name, batch);
  for (int again = 2; has_file(disk, folder, archive_name); ++again)
    folder = fmt::format("{}/{}-{}.{}", directory, archive_name, batch, again);
  return folder;
}

/// Returns the folder.
Result<std::string> close_archive(Disk& disk, const std::string& directory, std::uint64_t batch,
                                  const std::string& report) {
  std::string folder = archive_folder(disk, directory, batch);
  LOCKSTEP_TRY(disk.make_directory(folder));
  LOCKSTEP_TRY(replace_file(disk, folder, archive_name, std::as_bytes(std::span(report))));
  return folder;
}

/// Until a snapshot follows an earlier break, a replay crosses both.
HardState with_break(HardState state, HistoryBreak next) {
  const HistoryBreak& earlier = state.confirmed_break;
  if (earlier.exists() && state.snapshot_index <= earlier.last_batch) {
    next.equal_batch = std::min(next.equal_batch, earlier.equal_batch);
    next.equal_seq = std::min(next.equal_seq, earlier.equal_seq);
  }

  state.confirmed_break = next;
  return state;
}

Result<void> load_fetched_state(Disk& disk, const std::string& directory, HardStateFile& hard_state, Fence fence,
                                const BeforeBreak& before_break) {
  const auto fetched = read_snapshot_summary(disk, directory + "/" + snapshot_name(fence.fetched_batch));
  const HistoryBreak last_break = fetched ? fetched->header.last_break : HistoryBreak();
  if (before_break && last_break.covers(fence.batch)) before_break(fence.batch);

  if (const auto stored = set_start_snapshot(disk, directory, hard_state, fence.fetched_batch); !stored) {
    log(LogLevel::warning, "cluster", "{}; fetching the leader's state again", stored.error().message);
    fence.next = Fence::Next::fetch;
    return store_fence(disk, directory, fence);
  }

  log(LogLevel::info, "cluster", "{}: continuing from the leader's state at batch {}", directory, fence.fetched_batch);
  const std::uint64_t equal_batch = last_break.covers(fence.equal_batch) ? last_break.equal_batch : fence.equal_batch;
  LOCKSTEP_TRY(archive_state(disk, directory, hard_state.value(), fence.batch, equal_batch));
  return end_fence(disk, directory);
}

Result<void> resume_own_state(Disk& disk, const std::string& directory, HardStateFile& hard_state, const Fence& fence,
                              const BeforeBreak& before_break) {
  log(LogLevel::info, "cluster", "{}: continuing from this member's own state, as an operator decided", directory);
  if (!fence.confirmed_break.exists()) return end_fence(disk, directory);

  if (before_break) before_break(fence.batch);
  LOCKSTEP_TRY(store_break(hard_state, fence.confirmed_break));
  if (fence.has_lost_state())
    LOCKSTEP_TRY(archive_state(disk, directory, hard_state.value(), fence.batch, fence.equal_batch));
  return end_fence(disk, directory);
}

}  // namespace

Result<void> complete_unfence(Disk& disk, const std::string& directory, const BeforeBreak& before_break) {
  const auto lock = LOCKSTEP_TRY(DirectoryLock::take(disk, directory));
  const std::optional<Fence> fence = LOCKSTEP_TRY(read_member_state(disk, directory)).fence;
  const Fence::Next next = fence ? fence->next : Fence::Next::wait;

  auto hard_state = LOCKSTEP_TRY(HardStateFile::open(disk, directory));
  if (next == Fence::Next::load) return load_fetched_state(disk, directory, hard_state, *fence, before_break);
  if (next == Fence::Next::resume) return resume_own_state(disk, directory, hard_state, *fence, before_break);
  return {};  // Another process has completed the order.
}

/// A node whose snapshot follows the skipped batch never replays it. A member is fenced instead.
HistoryBreak find_pending_break(Disk& disk, const std::string& directory, const HardState& state) {
  // The replay reports a skip file that is unreadable.
  for (const HistoryBreak& each : read_skip_breaks(disk, directory).value_or(std::vector<HistoryBreak>()))
    if (each.last_batch > state.confirmed_break.last_batch && state.snapshot_index <= each.equal_batch) return each;
  return {};
}

Result<void> enter_pending_epochs(Disk& disk, const std::string& directory) {
  const auto lock = LOCKSTEP_TRY(DirectoryLock::take(disk, directory));
  auto hard_state = LOCKSTEP_TRY(HardStateFile::open(disk, directory));

  for (;;) {
    const HistoryBreak pending = find_pending_break(disk, directory, hard_state.value());
    if (!pending.exists()) return {};

    const std::uint64_t batch = pending.equal_batch + 1;
    LOCKSTEP_TRY(archive_state(disk, directory, hard_state.value(), batch, pending.equal_batch));
    LOCKSTEP_TRY(
        close_archive(disk, directory, batch, fmt::format("an operator confirmed a skip; {}\n", pending.text())));
    LOCKSTEP_TRY(hard_state.store(with_break(hard_state.value(), pending)));
  }
}

Result<void> end_fence(Disk& disk, const std::string& directory) {
  const MemberState member = LOCKSTEP_TRY(read_member_state(disk, directory));
  LOCKSTEP_ASSERT(member.fence.has_value(), "only a fenced member can end its fence");
  const Fence& fence = *member.fence;

  const std::string report = fmt::format("this member {}\n{}\n", fence.text(), member.details);
  const std::string folder = LOCKSTEP_TRY(close_archive(disk, directory, fence.batch, report));

  const std::uint64_t resumed_batch = fence.next == Fence::Next::resume ? fence.batch : 0;
  LOCKSTEP_TRY(change_member_state(disk, directory, [&](MemberState& state) {
    state = {.resumed_batch = std::max(state.resumed_batch, resumed_batch)};
  }));
  log(LogLevel::info, "cluster", "{}: this member is no longer fenced; {} has the evidence", directory, folder);
  return {};
}

Result<void> store_break(HardStateFile& hard_state, const HistoryBreak& confirmed) {
  HardState next = with_break(hard_state.value(), confirmed);
  next.last_build = {};
  return hard_state.store(next);
}

Result<void> archive_state(Disk& disk, const std::string& directory, const HardState& state, std::uint64_t batch,
                           std::uint64_t equal_batch) {
  const std::string folder = archive_folder(disk, directory, batch);
  const auto move = [&](const std::string& name) { return disk.rename(directory + "/" + name, folder + "/" + name); };
  LOCKSTEP_TRY(disk.make_directory(folder));

  const auto snapshots = LOCKSTEP_TRY(list_snapshots(disk, directory));
  for (const std::uint64_t index : snapshots)
    if (index > equal_batch && index != state.snapshot_index) LOCKSTEP_TRY(move(snapshot_name(index)));
  if (has_file(disk, directory, hash_log_name) && !has_file(disk, folder, hash_log_name))
    LOCKSTEP_TRY(move(hash_log_name));
  LOCKSTEP_TRY(disk.sync_directory(folder));
  LOCKSTEP_TRY(disk.sync_directory(directory));

  const HashLogContent old = read_hash_log(disk, folder).value_or(HashLogContent{});
  auto hashes = LOCKSTEP_TRY(HashLog::open(disk, directory, state.cluster_id, state.replica_id, equal_batch));
  for (const HashEntry& entry : old.entries)
    if (entry.index > hashes.last_index() && entry.index <= equal_batch) LOCKSTEP_TRY(hashes.append(entry));
  return hashes.sync();
}

Result<void> set_start_snapshot(Disk& disk, const std::string& directory, HardStateFile& hard_state,
                                std::uint64_t index) {
  const auto snapshot = LOCKSTEP_TRY(SnapshotReader::open(disk, directory + "/" + snapshot_name(index)));
  auto reader = LOCKSTEP_TRY(JournalReader::open(disk, directory, index));
  const auto batch = LOCKSTEP_TRY(reader.next());
  if (!batch || batch->header->chain != snapshot.header().chain)
    return fail(ErrorCode::corrupt, fmt::format("{}: the journal lacks the batch of this snapshot", snapshot.path()));

  HardState next = hard_state.value();
  next.snapshot_index = index;
  next.snapshot_term = reader.term();
  next.snapshot_chain = snapshot.header().chain;
  next.snapshot_digest = snapshot.digest();
  next.last_build = {.id = std::bit_cast<LastBuild::Id>(own_build()), .start_index = index};
  next.confirmed_break = snapshot.header().last_break;
  put_recorded_skips({}, next);  // A fenced member has not executed its unban records.
  return hard_state.store(next);
}

}  // namespace lockstep::cluster
