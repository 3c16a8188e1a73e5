// SPDX-License-Identifier: Apache-2.0
#include "server/recovery/unfence.hpp"

#include <fmt/format.h>

#include <algorithm>
#include <vector>

#include "base/clock.hpp"
#include "base/log.hpp"
#include "cluster/recovery/start_steps.hpp"
#include "journal/disk/directory_lock.hpp"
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

/// A missing bundle must not keep the node from serving, because a full disk is a likely cause.
std::string try_save_bundle(const std::string& directory, std::uint64_t batch) {
  const auto path = save_journal_bundle(directory, batch);
  if (!path) log(LogLevel::warning, "cluster", "cannot save a divergence bundle: {}", path.error().message);
  return path.value_or("");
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

/// Returns the batch of the newest snapshot that a start can use, or 0. A node that was killed just after a snapshot
/// may have neither listed it nor stored its hashes.
Result<std::uint64_t> find_start_batch(const DataDirectory& whole) {
  const HardState state = LOCKSTEP_TRY(load_hard_state(whole.disk(), whole.path()));
  const std::uint64_t confirmed_batch = std::max(state.snapshot_index, whole.last_hashed_batch());

  std::uint64_t batch = 0;
  for (const Position& snapshot : whole.snapshots())
    if (snapshot.batch <= confirmed_batch) batch = snapshot.batch;
  return batch;
}

Result<DataDirectory> open_release_at(const DataDirectory& whole, std::uint64_t batch, const Application& application) {
  const Release& release = whole.release_at(batch);
  if (release.is_run_by(application)) return whole.only(release);
  return fail(ErrorCode::incompatible,
              fmt::format("{}: only release {} can replay the journal; run this command with its executable, and then "
                          "`upgrade --data` with the new one",
                          whole.path(), release.genesis.executable_number()));
}

Result<Unfenced> unfence_standalone(Disk& disk, const std::string& path, DirectoryLock lock,
                                    const UnfenceOptions& options, const Crash& crash) {
  const auto whole = LOCKSTEP_TRY(DataDirectory::open_started(disk, path));
  const std::uint64_t start_batch = LOCKSTEP_TRY(find_start_batch(whole));
  const auto directory = LOCKSTEP_TRY(open_release_at(whole, start_batch, *options.application));

  ReplayerOptions settings{.loads_all_actors = true};
  if (options.on_progress)
    settings.on_progress = [&](std::uint64_t seq) { options.on_progress(seq, whole.last().seq); };
  const auto replayer = LOCKSTEP_TRY(Replayer::open(directory, *options.application, start_batch, settings));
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
  LOCKSTEP_TRY(store_break(journal.hard_state, range));
  LOCKSTEP_TRY(archive_state(disk, path, journal.hard_state.value(), range.last_batch, range.equal_batch));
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

void save_break_bundle(const std::string& directory, std::uint64_t batch) {
  const std::string bundle = try_save_bundle(directory, batch);
  if (!bundle.empty())
    log(LogLevel::info, "cluster", "{} has the journal and the hashes from before the break", bundle);
}

}  // namespace lockstep::cluster
