// SPDX-License-Identifier: Apache-2.0
#include "server/startup/unfence.hpp"

#include <fmt/format.h>

#include <algorithm>
#include <vector>

#include "base/clock.hpp"
#include "base/log.hpp"
#include "journal/disk/directory_lock.hpp"
#include "journal/disk/replace_file.hpp"
#include "journal/format/directory.hpp"
#include "journal/format/hard_state.hpp"
#include "journal/format/hash_log.hpp"
#include "journal/snapshot/snapshots.hpp"
#include "journal/write/append_record.hpp"
#include "replay/core/bundle.hpp"
#include "replay/core/replay.hpp"
#include "runtime/crash/crash_record.hpp"
#include "runtime/storage/checkpoint_agent.hpp"
#include "runtime/storage/snapshot_agent.hpp"

namespace lockstep::cluster {
namespace {

/// The name of the folders of ended fences, and of the report in each.
constexpr const char* archive_name = "diverged";

bool has_file(Disk& disk, const std::string& directory, const std::string& name) {
  const auto names = disk.list(directory);
  return names && std::ranges::find(*names, name) != names->end();
}

/// Chooses the folder in which to archive the diverged state. Reuses a folder that an interrupted unfence() left.
std::string choose_folder(Disk& disk, const std::string& directory, std::uint64_t batch) {
  std::string folder = fmt::format("{}/{}-{}", directory, archive_name, batch);
  for (int again = 2; has_file(disk, folder, archive_name); ++again)
    folder = fmt::format("{}/{}-{}.{}", directory, archive_name, batch, again);
  return folder;
}

Result<void> sync_both(Disk& disk, const std::string& folder, const std::string& directory) {
  LOCKSTEP_TRY(disk.sync_directory(folder));
  return disk.sync_directory(directory);
}

/// Archives the hashes and snapshots after `equal_batch`, except for the snapshot that `state` lists.
Result<void> archive_state(Disk& disk, const std::string& directory, const std::string& folder, const HardState& state,
                           std::uint64_t equal_batch) {
  const auto move = [&](const std::string& name) { return disk.rename(directory + "/" + name, folder + "/" + name); };
  LOCKSTEP_TRY(disk.make_directory(folder));
  const auto snapshots = LOCKSTEP_TRY(list_snapshots(disk, directory));
  for (const std::uint64_t index : snapshots)
    if (index > equal_batch && index != state.snapshot_index) LOCKSTEP_TRY(move(snapshot_name(index)));
  if (has_file(disk, directory, hash_log_name) && !has_file(disk, folder, hash_log_name))
    LOCKSTEP_TRY(move(hash_log_name));
  LOCKSTEP_TRY(sync_both(disk, folder, directory));
  const HashLogContent old = read_hash_log(disk, folder).value_or(HashLogContent{});
  auto hashes = LOCKSTEP_TRY(HashLog::open(disk, directory, state.cluster_id, state.replica_id, equal_batch));
  for (const HashEntry& entry : old.entries)
    if (entry.index > hashes.last_index() && entry.index <= equal_batch) LOCKSTEP_TRY(hashes.append(entry));
  return hashes.sync();
}

/// Makes the snapshot of batch `index` the one from which the node starts.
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
  next.last_build = {.id = own_build_bytes(), .start_index = index};
  next.confirmed_break = snapshot.header().last_break;
  put_recorded_skips({}, next);  // A fenced member has not executed its unban records.
  return hard_state.store(next);
}

/// A missing bundle must not keep the node from serving, because a full disk is a likely cause.
std::string try_save_bundle(const std::string& directory, std::uint64_t batch) {
  const auto path = save_journal_bundle(directory, batch);
  if (!path) log(LogLevel::warning, "cluster", "cannot save a divergence bundle: {}", path.error().message);
  return path.value_or("");
}

/// Stores the operator's decision. If an earlier break may not be in the journal yet, the new one includes it.
Result<void> confirm_break(HardStateFile& hard_state, HistoryBreak confirmed) {
  HardState next = hard_state.value();
  const HistoryBreak& earlier = next.confirmed_break;
  if (earlier.exists() && next.snapshot_index <= earlier.last_batch) {
    confirmed.equal_batch = std::min(confirmed.equal_batch, earlier.equal_batch);
    confirmed.equal_seq = std::min(confirmed.equal_seq, earlier.equal_seq);
  }
  next.confirmed_break = confirmed;
  next.last_build = {};  // Any build may compute the lost results.
  return hard_state.store(next);
}

// A member.

void save_member_bundle(const std::string& directory, const Fence& fence) {
  const std::string bundle = try_save_bundle(directory, fence.batch);
  if (!bundle.empty())
    log(LogLevel::info, "cluster", "{} has the journal and the hashes from before the break", bundle);
}

Result<void> load_fetched_state(Disk& disk, const std::string& directory, HardStateFile& hard_state, Fence fence,
                                bool saves_bundle) {
  const auto fetched = read_snapshot_summary(disk, directory + "/" + snapshot_name(fence.fetched_batch));
  const HistoryBreak last_break = fetched ? fetched->header.last_break : HistoryBreak();
  if (saves_bundle && last_break.covers(fence.batch)) save_member_bundle(directory, fence);
  if (const auto stored = set_start_snapshot(disk, directory, hard_state, fence.fetched_batch); !stored) {
    log(LogLevel::warning, "cluster", "{}; fetching the leader's state again", stored.error().message);
    fence.next = Fence::Next::fetch;
    return store_fence(disk, directory, fence);
  }
  const std::uint64_t equal_batch = last_break.covers(fence.equal_batch) ? last_break.equal_batch : fence.equal_batch;
  log(LogLevel::info, "cluster", "{}: continuing from the leader's state at batch {}", directory, fence.fetched_batch);
  LOCKSTEP_TRY(
      archive_state(disk, directory, choose_folder(disk, directory, fence.batch), hard_state.value(), equal_batch));
  return end_fence(disk, directory);
}

Result<void> resume_own_state(Disk& disk, const std::string& directory, HardStateFile& hard_state, const Fence& fence,
                              bool saves_bundle) {
  log(LogLevel::info, "cluster", "{}: continuing from this member's own state, as an operator decided", directory);
  if (fence.confirmed_break.exists()) {
    if (saves_bundle) save_member_bundle(directory, fence);
    LOCKSTEP_TRY(confirm_break(hard_state, fence.confirmed_break));
    if (fence.has_lost_state())
      LOCKSTEP_TRY(archive_state(disk, directory, choose_folder(disk, directory, fence.batch), hard_state.value(),
                                 fence.equal_batch));
  }
  return end_fence(disk, directory);
}

Result<void> order_fetch(Disk& disk, const std::string& directory, const HardState& state, Fence fence) {
  const auto served =
      LOCKSTEP_TRY(last_hash_entry(disk, directory, state.cluster_id, state.replica_id, hash_entry_served));
  const std::uint64_t agreed_batch = fence.has_lost_state() ? state.snapshot_index : fence.equal_batch;
  if (served && served->index > agreed_batch)
    return fail(ErrorCode::usage,
                fmt::format("{}: this member has answered clients after batch {}, so its results must be compared with "
                            "those of the other members; start it, and {}",
                            directory, agreed_batch, unfence_advice));
  fence.next = Fence::Next::fetch;
  return store_fence(disk, directory, fence);
}

// A standalone node.

/// Appends the confirmed break, runs it and saves the state. The replies that the operator has seen are then final.
Result<void> save_state_after_break(Replayer& replayer, Recovered journal) {
  Disk& disk = replayer.directory().disk();
  const std::string& directory = replayer.directory().path();
  const HardState state = journal.hard_state.value();
  const auto schema = replayer.application().schema();
  ReplaySettings settings;
  settings.own_threads = false;
  settings.from = journal.position;
  LOCKSTEP_TRY(append_record(disk, std::move(journal), {.kind = RecordKind::history_break},
                             object_bytes(state.confirmed_break), 0, schema, small_segment_for(schema),
                             std::max<std::uint64_t>(state.term, 1)));
  auto reader = LOCKSTEP_TRY(JournalReader::open(disk, directory, settings.from.index + 1));
  SystemClock clock;
  const Checkpoint end = LOCKSTEP_TRY(replay_journal(reader, replayer.execution(), clock, settings)).final_state;
  LOCKSTEP_TRY(save_shards(disk, directory, replayer.execution().all_executors(),
                           snapshot_header_of(end, state.cluster_id, encode(replayer.genesis())),
                           replayer.application()));
  auto hard_state = LOCKSTEP_TRY(HardStateFile::open(disk, directory));
  LOCKSTEP_TRY(set_start_snapshot(disk, directory, hard_state, end.batch));
  auto hashes = LOCKSTEP_TRY(HashLog::open(disk, directory, state.cluster_id, state.replica_id, end.batch));
  LOCKSTEP_TRY(hashes.append(hash_entry(end, HashKind::resumed, true)));
  return hashes.sync();
}

/// Opens the release that a start would replay first.
Result<DataDirectory> open_replayed_release(const DataDirectory& whole, const Application& application) {
  const Release& release = whole.release_at(whole.snapshots().empty() ? 0 : whole.snapshots().back().batch);
  if (release.is_run_by(application)) return whole.only(release);
  return fail(ErrorCode::incompatible,
              fmt::format("{}: only release {} can replay the journal; run this command with its executable, and then "
                          "`upgrade --data` with the new one",
                          whole.path(), release.genesis.executable_number()));
}

Result<Unfenced> unfence_standalone(Disk& disk, const std::string& path, DirectoryLock lock,
                                    const UnfenceOptions& options, const Crash& crash) {
  const auto whole = LOCKSTEP_TRY(DataDirectory::open(disk, path));
  const auto directory = LOCKSTEP_TRY(open_replayed_release(whole, *options.application));
  ReplayerOptions settings{.loads_all_actors = true};
  if (options.on_progress)
    settings.on_progress = [&](std::uint64_t seq) { options.on_progress(seq, whole.last().seq); };
  const auto replayer = LOCKSTEP_TRY(Replayer::open(directory, *options.application, UINT64_MAX, settings));
  UnverifiedReplies replies(*replayer);
  // The next start deals with a batch that has crashed the node, and with an upgrade that it has not completed.
  const bool ends_in_upgrade = LOCKSTEP_TRY(read_activation(disk, path, whole.last().batch)).has_value();
  std::uint64_t last_batch = whole.last().batch - (ends_in_upgrade ? 1 : 0);
  if (crash.invocation.id.batch > whole.last_hashed_batch()) last_batch = crash.invocation.id.batch - 1;
  LOCKSTEP_TRY(replayer->recover_through(last_batch));
  LOCKSTEP_TRY(replayer->verify_here());
  if (!replayer->has_diverged()) return Unfenced{};
  Unfenced unfenced;
  unfenced.doubted = LOCKSTEP_TRY(replies.list(whole.last().batch));
  if (!options.is_confirmed) return unfenced;

  const HistoryBreak& range = unfenced.doubted->range;
  lock = {};  // Recovery takes the lock itself.
  Recovered journal = LOCKSTEP_TRY(recover(disk, {.directory = path, .create = false}));
  lock = std::move(journal.lock);
  if (journal.position.index != range.last_batch)
    return fail(ErrorCode::busy, path + ": the journal changed during the replay; run the command again");
  if (options.saves_bundle) unfenced.bundle = try_save_bundle(path, range.last_batch);
  LOCKSTEP_TRY(confirm_break(journal.hard_state, range));
  LOCKSTEP_TRY(archive_state(disk, path, choose_folder(disk, path, range.last_batch), journal.hard_state.value(),
                             range.equal_batch));
  if (replayer->position().batch == range.last_batch)
    LOCKSTEP_TRY(save_state_after_break(*replayer, std::move(journal)));
  return unfenced;
}

}  // namespace

Result<Unfenced> unfence(Disk& disk, const std::string& directory, const UnfenceOptions& options) {
  LOCKSTEP_TRY(require_journal(disk, directory));
  auto lock = LOCKSTEP_TRY(DirectoryLock::take(disk, directory));
  const auto state = LOCKSTEP_TRY(load_hard_state(disk, directory));
  const MemberState member = LOCKSTEP_TRY(read_member_state(disk, directory));
  if (member.is_removed) return std::unexpected(removal_error(directory));

  const std::optional<Fence>& fence = member.fence;
  const CrashRecord record = LOCKSTEP_TRY(CrashFile::read(disk, directory));
  if (!state.is_member() && options.application != nullptr && !fence && !record.crash.halts()) {
    auto replayed = unfence_standalone(disk, directory, std::move(lock), options, record.crash);
    if (!replayed || replayed->doubted) return replayed;
  }
  if (!fence && !record.crash.halts()) {
    const bool needs_replay = !state.is_member() && options.application == nullptr;
    return fail(
        ErrorCode::usage,
        fmt::format("{}: {}", directory,
                    needs_replay ? "no repeated crash is recorded, and only a replay can show whether a standalone "
                                   "node has diverged; run this command with the executable of its application"
                                 : "nothing to unfence: the node has neither diverged nor halted"));
  }
  Unfenced unfenced{.diverged_at = fence ? fence->batch : 0, .from_snapshot = state.snapshot_index};
  if (record.crash.halts()) unfenced.crashed_at = record.crash.invocation.id.text();
  if (fence) LOCKSTEP_TRY(order_fetch(disk, directory, state, *fence));
  LOCKSTEP_TRY(CrashFile::forget_crash(disk, directory));
  return unfenced;
}

Result<void> complete_unfence(Disk& disk, const std::string& directory, bool saves_bundle) {
  const auto lock = LOCKSTEP_TRY(DirectoryLock::take(disk, directory));
  const std::optional<Fence> fence = LOCKSTEP_TRY(read_member_state(disk, directory)).fence;
  const Fence::Next next = fence ? fence->next : Fence::Next::wait;

  auto hard_state = LOCKSTEP_TRY(HardStateFile::open(disk, directory));
  if (next == Fence::Next::load) return load_fetched_state(disk, directory, hard_state, *fence, saves_bundle);
  if (next == Fence::Next::resume) return resume_own_state(disk, directory, hard_state, *fence, saves_bundle);
  return {};  // Another process has completed the order.
}

Result<void> end_fence(Disk& disk, const std::string& directory) {
  const MemberState member = LOCKSTEP_TRY(read_member_state(disk, directory));
  const Fence& fence = member.fence.value();

  const std::string folder = choose_folder(disk, directory, fence.batch);
  const std::string report = fmt::format("this member {}\n{}\n", fence.text(), member.details);
  LOCKSTEP_TRY(disk.make_directory(folder));
  LOCKSTEP_TRY(replace_file(disk, folder, archive_name, std::as_bytes(std::span(report))));

  const std::uint64_t resumed_batch = fence.next == Fence::Next::resume ? fence.batch : 0;
  LOCKSTEP_TRY(change_member_state(disk, directory, [&](MemberState& state) {
    state = {.resumed_batch = std::max(state.resumed_batch, resumed_batch)};
  }));
  log(LogLevel::info, "cluster", "{}: this member is no longer fenced; {} has the evidence", directory, folder);
  return {};
}

}  // namespace lockstep::cluster
