// SPDX-License-Identifier: Apache-2.0
#include <fmt/format.h>

#include <algorithm>
#include <random>

#include "base/log.hpp"
#include "journal/disk/posix_disk.hpp"
#include "journal/format/hard_state.hpp"
#include "journal/format/hash_log.hpp"
#include "journal/repair/skips.hpp"
#include "replay/recorded_roots.hpp"
#include "runtime/cluster/divergence/evidence.hpp"
#include "server/node_parts.hpp"

namespace lockstep {
namespace {

/// A process has 128 TiB of addresses on x86-64; the rest is for mail, tables and everybody else. Up to 1024 shards
/// have the 64 GiB each that genesis gives them, more have to share.
constexpr std::uint64_t all_shards_bytes = 64ULL << 40U;

/// A default may stand for what was not asked for, and a seed of 0 asks for any: of neither is anything said.
void warn_of_other_genesis(const GenesisOptions& asked, const Genesis& begun, const std::string& data) {
  const GenesisOptions defaults;
  std::string differing;
  const auto hold = [&](const char* key, std::uint64_t wanted, std::uint64_t usual, std::uint64_t is) {
    if (wanted == is || wanted == usual) return;
    differing += fmt::format("{}{} = {} (configured: {})", differing.empty() ? "" : ", ", key, is, wanted);
  };
  hold("shards", asked.shards, defaults.shards, begun.shards);
  hold("max_rounds", asked.max_rounds, defaults.max_rounds, begun.max_rounds);
  hold("checkpoint_interval", asked.checkpoint_interval, defaults.checkpoint_interval, begun.checkpoint_interval);
  hold("seed", asked.seed, defaults.seed, begun.cluster_seed);
  if (!differing.empty())
    log(LogLevel::warning, "node", "{}: its journal was begun with another [genesis], which stays: {}", data,
        differing);
}

}  // namespace

/// Of a cluster's member it follows from the configuration alone: all begin with the same.
Genesis Node::Parts::first_genesis() const {
  const GenesisOptions& options = config.genesis;
  Genesis first;
  first.application = application.digest();
  first.shards = options.shards;
  first.shard_memory_bytes = std::min(first.shard_memory_bytes, all_shards_bytes / options.shards >> 20U << 20U);
  first.max_rounds = options.max_rounds;
  first.checkpoint_interval = options.checkpoint_interval;
  first.cluster_seed = options.seed;
  if (options.seed == 0 && is_member()) {
    first.cluster_seed = cluster::cluster_id_of(config.cluster_name).low;
  } else if (options.seed == 0) {
    std::random_device device;  // once, before the first record; from there on it is history
    first.cluster_seed = std::uint64_t{device()} << 32 | device();
  }
  return first;
}

/// Whatever refuses a start and can be seen beforehand: it then leaves the directory as it was.
Result<void> Node::Parts::look_before_settling(bool has_gaps) {
  Disk& disk = reactors[0]->disk();
  fence = LOCKSTEP_TRY(cluster::look_for_fence(disk, config.data));
  if (has_gaps) {
    look_at_corrupt();
  } else {
    auto found = LOCKSTEP_TRY(find_replay_start(disk, config.data, StartFrom::newest_snapshot));
    replay_start.emplace(std::move(found));
    genesis = replay_start->genesis.value_or(first_genesis());
  }
  if (genesis.application != application.digest())
    return fail(ErrorCode::incompatible,
                fmt::format("{}: written by other actors than this program has (application {:016x}, here {:016x}); "
                            "serve it with the program that wrote it",
                            config.data, genesis.application, application.digest()));
  if (has_gaps) return validate(genesis);
  const auto state = LOCKSTEP_TRY(look_at_hard_state(disk, config.data));
  if (!is_member() && state.replica_id != 0)
    return fail(ErrorCode::incompatible,
                fmt::format("{}: of member {} of a cluster, whose history all members decide together; serve it with "
                            "that member's [cluster] section",
                            config.data, state.replica_id));
  LOCKSTEP_TRY(check_hash_log(disk, config.data, state.cluster_id, state.replica_id));
  if (replay_start->genesis) warn_of_other_genesis(config.genesis, genesis, config.data);
  return validate(genesis);
}

/// Brings the executors to where the journal ends, and holds what they come to against what was recorded.
Result<void> Node::Parts::run_journal(const JournalPosition& end) {
  Disk& disk = reactors[0]->disk();
  LOCKSTEP_TRY(remove_half_made_snapshots(disk, config.data));
  auto options = LOCKSTEP_TRY(execution_options(end));
  if (fence) return stand_still(end, options);
  execution = LOCKSTEP_TRY(replay_start->execution(application, genesis, std::move(options)));
  LOCKSTEP_TRY(open_hash_log(end.index));
  auto run = run_from(*replay_start, end.seq);
  if (!run && fence) return fence_itself(end, run.error());
  if (!run) return std::unexpected(run.error());
  history = *run;
  const std::uint64_t newest_snapshot = replay_start->position.index;
  replay_start.reset();
  if (halted_before) return {};
  // What a member died of is committed, and comes again, if its own disk does not have it yet.
  crash_markers->forget(is_member() ? history.end.seq : UINT64_MAX);
  make_snapshots(newest_snapshot);
  return open_actor_log();
}

/// Entries behind the journal's end do not say that they were durable: recovery would have refused.
Result<void> Node::Parts::open_hash_log(std::uint64_t last_index) {
  auto opened = LOCKSTEP_TRY(
      HashLog::open(reactors[0]->disk(), config.data, identity.cluster_id, identity.replica_id, last_index));
  hash_log = std::make_unique<HashLog>(std::move(opened));
  const std::string path = config.data + "/" + hash_log_name;
  if (hash_log->remade())
    log(LogLevel::warning, "node",
        "{}: it held nothing, not even a header, as a crash while it was made leaves it, and is made anew; what it may "
        "have recorded is derived again from the journal",
        path);
  if (hash_log->torn_bytes() != 0)
    log(LogLevel::warning, "node",
        "{}: its last {} bytes were torn or damaged, and are cut; what they recorded is lost", path,
        hash_log->torn_bytes());
  if (hash_log->cut_index() != 0)
    log(LogLevel::warning, "node",
        "{}: it had roots up to batch {}, recorded without waiting for the disk, and the journal ends at batch {}; "
        "they are cut",
        path, hash_log->cut_index(), last_index);
  const Cursor* const durable = config.durability == Durability::fsync ? &execution->pool().written() : nullptr;
  checkpoints = std::make_unique<CheckpointAgent>(execution->collector(), *hash_log, durable);
  return {};
}

/// For what is executed from here on: lines of the history that was just run again were written when it was new.
Result<void> Node::Parts::open_actor_log() {
  if (config.actor_log.empty()) return {};
  actor_log = LOCKSTEP_TRY(ActorLog::open(config.actor_log, layout.executors, RecordLogOptions::WhenFull::drop));
  for (std::uint32_t i = 0; i < layout.executors; ++i) execution->log_to(i, &actor_log->sink(i));
  return {};
}

Result<ReplayResult> Node::Parts::run_from(const ReplayStart& start, std::uint64_t last_seq) {
  Disk& disk = reactors[0]->disk();
  auto content = LOCKSTEP_TRY(read_hash_log(disk, config.data));
  RecordedRoots roots(std::move(content));
  // A member whose state differs from what was recorded is fenced by it.
  const auto note = [&](const Checkpoint& at, Result<void> equal) {
    if (!equal && equal.error().code == ErrorCode::diverged && is_member()) fence = cluster::Fence{at.batch, {}};
    return equal;
  };
  if (start.snapshot) {
    const Checkpoint restored = checkpoint_of(start.snapshot->header());
    LOCKSTEP_TRY(note(restored, roots.begin_at(restored)));
    checkpoints->remember(restored);
    LOCKSTEP_TRY(hash_log->append(hash_entry(restored, HashKind::resumed, true)));
  }
  auto reader = LOCKSTEP_TRY(JournalReader::open(disk, config.data, start.position.index + 1));
  ReplaySettings options;
  options.own_threads = layout.own_threads;
  options.from = start.position;
  options.perimeters = config.perimeters;
  options.stop_before_seq = halted_before ? halted_before->seq : 0;
  if (member != nullptr) options.last_index = member->stored().commit_index;
  options.on_checkpoint = [&](const Checkpoint& checkpoint) -> Result<void> {
    LOCKSTEP_TRY(note(checkpoint, roots.compare(checkpoint)));
    checkpoints->remember(checkpoint);
    // Recovery made durable what it found.
    return hash_log->append(hash_entry(checkpoint, HashKind::checkpoint, true));
  };
  if (progress) options.on_progress = [&](std::uint64_t seq) { return progress(seq, last_seq); };
  auto run = replay_journal(reader, *execution, clock, options);
  if (run && run->end.index != 0 && !halted_before)
    LOCKSTEP_TRY(note(run->final_state, roots.compare_end(run->final_state)));
  return run;
}

void Node::Parts::make_snapshots(std::uint64_t newest_index) {
  constexpr std::int64_t hour_ns = 3'600'000'000'000;
  SnapshotAgent::Options options;
  options.directory = config.data;
  options.cluster_id = identity.cluster_id;
  options.genesis = encode(genesis);
  options.shards = genesis.shards;
  options.every_bytes = config.snapshot_every_bytes;
  options.journaled_bytes = history.journal_bytes;
  options.newest_index = newest_index;
  options.keep = config.snapshots_kept;
  options.retention = {config.journal_kept_bytes, static_cast<std::int64_t>(config.journal_kept_hours) * hour_ns};
  // A thread of its own blocks in the kernel while others work; the one thread has one disk.
  if (layout.own_threads) snapshot_disk = std::make_unique<PosixDisk>();
  Disk& disk = layout.own_threads ? *snapshot_disk : reactors[0]->disk();
  snapshots = std::make_unique<SnapshotAgent>(disk, *execution, *checkpoints, std::move(options));
}

/// Looks at what the last process died of, and at what an operator wants passed over.
Result<Execution::Options> Node::Parts::execution_options(const JournalPosition& end) {
  Disk& disk = reactors[0]->disk();
  auto opened = LOCKSTEP_TRY(CrashMarkers::open(disk, config.data));
  crash_markers.emplace(std::move(opened));
  auto skips = LOCKSTEP_TRY(read_skips(disk, config.data));

  const auto poison = crash_markers->poison(skips);
  // Of a member it may lie behind a snapshot that it was given, or before it: the others' disks have it.
  const bool is_ahead = poison && poison->seq > replay_start->position.seq && (is_member() || poison->seq <= end.seq);
  if (is_ahead && !fence) {
    halted_before = poison;
    log(LogLevel::error, "node",
        "{}: this program has died {} times executing seq {}: halting before the batch that holds it. Queries are "
        "answered on the state before it, requests are refused. {}",
        config.data, poison->count, poison->seq,
        is_member()
            ? fmt::format(
                  "The member goes on storing and voting. Stop it, run 'lockstep cluster unfence --data {}', and "
                  "serve the directory with a mended program",
                  config.data)
            : fmt::format("Stop it, and either remove {0}/{1} and serve the directory with a mended program, or pass "
                          "over the message: lockstep skip {2} --data {0}",
                          config.data, CrashMarkers::file_name, poison->seq));
  }
  if (config.handler_timeout_ms != 0)
    watchdog =
        std::make_unique<Watchdog>(std::span(crash_markers->slots(), layout.executors), config.handler_timeout_ms);
  return Execution::Options{.executors = layout.executors,
                            .perimeters = config.perimeters,
                            .slabs = config.batch_slabs,
                            .max_batch_bytes = config.max_batch_bytes,
                            .skips = std::move(skips),
                            .crash_markers = crash_markers->slots(),
                            .sweep = {.quota_bytes = config.snapshot_quota_bytes / layout.executors}};
}

}  // namespace lockstep
