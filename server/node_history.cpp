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
#include "runtime/cluster/divergence/marker_files.hpp"
#include "server/node_parts.hpp"

namespace lockstep {
namespace {

/// Half of the 128 TiB address space on x86-64. Up to 1024 shards get the default 64 GiB each; more shards get less.
constexpr std::uint64_t all_shards_bytes = 64ULL << 40U;

/// Warns about configured values that differ from the journal's. Ignores defaults, which the user may not have set.
void warn_on_genesis_mismatch(const GenesisOptions& configured, const Genesis& existing, const std::string& data) {
  const GenesisOptions defaults;
  std::string differing;
  const auto compare_setting = [&](const char* key, std::uint64_t wanted, std::uint64_t default_value,
                                   std::uint64_t actual) {
    if (wanted == actual || wanted == default_value) return;
    differing += fmt::format("{}{} = {} (configured: {})", differing.empty() ? "" : ", ", key, actual, wanted);
  };
  compare_setting("shards", configured.shards, defaults.shards, existing.shards);
  compare_setting("max_rounds", configured.max_rounds, defaults.max_rounds, existing.max_rounds);
  compare_setting("checkpoint_interval", configured.checkpoint_interval, defaults.checkpoint_interval,
                  existing.checkpoint_interval);
  compare_setting("seed", configured.seed, defaults.seed, existing.cluster_seed);
  if (!differing.empty())
    log(LogLevel::warning, "node", "{}: ignoring [genesis] settings that differ from the existing journal: {}", data,
        differing);
}

}  // namespace

/// Builds the genesis for a new journal. On a member it depends only on the configuration, so all members agree.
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
    std::random_device device;  // The seed is journaled, so replay stays deterministic.
    first.cluster_seed = std::uint64_t{device()} << 32 | device();
  }
  return first;
}

/// Runs startup checks before recovery writes anything, so that a failure leaves the directory unchanged.
Result<void> Node::Parts::check_before_recovery(bool has_gaps) {
  Disk& disk = reactors[0]->disk();
  fence = LOCKSTEP_TRY(cluster::read_fence(disk, config.data));
  if (has_gaps) {
    load_genesis_for_repair();
  } else {
    auto found = LOCKSTEP_TRY(find_replay_start(disk, config.data, StartFrom::newest_snapshot));
    replay_start.emplace(std::move(found));
    genesis = replay_start->genesis.value_or(first_genesis());
  }
  if (genesis.application != application.digest())
    return fail(ErrorCode::incompatible, fmt::format("{}: written by a different application ({:016x}; this program is "
                                                     "{:016x}); serve it with the program that wrote it",
                                                     config.data, genesis.application, application.digest()));
  if (has_gaps) return validate(genesis);
  const auto state = LOCKSTEP_TRY(load_hard_state(disk, config.data));
  if (!is_member() && state.replica_id != 0)
    return fail(
        ErrorCode::incompatible,
        fmt::format(
            "{}: belongs to member {} of a cluster and cannot run standalone; use that member's [cluster] section",
            config.data, state.replica_id));
  LOCKSTEP_TRY(check_hash_log(disk, config.data, state.cluster_id, state.replica_id));
  if (replay_start->genesis) warn_on_genesis_mismatch(config.genesis, genesis, config.data);
  return validate(genesis);
}

/// Replays the journal and compares the resulting state hashes with the hash log.
Result<void> Node::Parts::run_journal(const JournalPosition& end) {
  Disk& disk = reactors[0]->disk();
  LOCKSTEP_TRY(remove_temporary_snapshots(disk, config.data));
  auto options = LOCKSTEP_TRY(execution_options(end));
  if (fence) return open_fenced(end, options);
  execution = LOCKSTEP_TRY(replay_start->execution(application, genesis, std::move(options)));
  LOCKSTEP_TRY(open_hash_log(end.index));
  auto run = run_from(*replay_start, end.seq);
  if (!run && fence) return fence_after_mismatch(end, run.error());
  if (!run) return std::unexpected(run.error());
  replayed = *run;
  const std::uint64_t newest_snapshot = replay_start->position.index;
  replay_start.reset();
  if (halted_before) return {};
  // A member keeps markers for later messages: they are committed, so the leader will resend them.
  crash_markers->forget(is_member() ? replayed.end.seq : UINT64_MAX);
  make_snapshots(newest_snapshot);
  return open_actor_log();
}

/// Truncates entries after `last_index`. None is marked durable, or recovery would have failed.
Result<void> Node::Parts::open_hash_log(std::uint64_t last_index) {
  auto opened = LOCKSTEP_TRY(
      HashLog::open(reactors[0]->disk(), config.data, identity.cluster_id, identity.replica_id, last_index));
  hash_log = std::make_unique<HashLog>(std::move(opened));
  const std::string path = config.data + "/" + hash_log_name;
  if (hash_log->recreated())
    log(LogLevel::warning, "node",
        "{}: recreated the file, which had no header (probably a crash during creation); hashes will be recomputed "
        "from the journal",
        path);
  if (hash_log->torn_bytes() != 0)
    log(LogLevel::warning, "node", "{}: truncated {} torn or corrupt bytes; the hashes in them are lost", path,
        hash_log->torn_bytes());
  if (hash_log->truncated_index() != 0)
    log(LogLevel::warning, "node",
        "{}: truncated hashes of unsynced batches up to batch {}; the journal ends at batch {}", path,
        hash_log->truncated_index(), last_index);
  const Cursor* const durable = config.durability == Durability::fsync ? &execution->pool().written() : nullptr;
  checkpoints = std::make_unique<CheckpointAgent>(execution->collector(), *hash_log, durable);
  return {};
}

/// Call after replay, so that replayed messages are not logged twice.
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
  // A mismatch with the hash log fences a member.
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
    // Recovery has already synced these batches.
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
  options.journaled_bytes = replayed.journal_bytes;
  options.newest_index = newest_index;
  options.keep = config.snapshots_kept;
  options.retention = {config.journal_kept_bytes, static_cast<std::int64_t>(config.journal_kept_hours) * hour_ns};
  // A dedicated thread can use blocking I/O. The single-threaded layout shares the reactor's disk.
  if (layout.own_threads) snapshot_disk = std::make_unique<PosixDisk>();
  Disk& disk = layout.own_threads ? *snapshot_disk : reactors[0]->disk();
  snapshots = std::make_unique<SnapshotAgent>(disk, *execution, *checkpoints, std::move(options));
}

/// Loads crash markers and skip records, and decides whether to halt before a poison message.
Result<Execution::Options> Node::Parts::execution_options(const JournalPosition& end) {
  Disk& disk = reactors[0]->disk();
  auto opened = LOCKSTEP_TRY(CrashMarkers::open(disk, config.data));
  crash_markers.emplace(std::move(opened));
  auto skips = LOCKSTEP_TRY(read_skips(disk, config.data));

  const auto poison = crash_markers->poison(skips);
  // On a member, the message may be covered by an installed snapshot, or stored only on peers so far.
  const bool is_ahead = poison && poison->seq > replay_start->position.seq && (is_member() || poison->seq <= end.seq);
  if (is_ahead && !fence) {
    halted_before = poison;
    log(LogLevel::error, "node",
        "{}: the program crashed {} times executing seq {}; halting before its batch. Queries read the earlier state "
        "and requests are rejected. {}",
        config.data, poison->count, poison->seq,
        is_member() ? fmt::format("This member still stores the log and votes. Stop it, run `lockstep cluster unfence "
                                  "--data {}` and restart with a fixed program",
                                  config.data)
                    : fmt::format("Stop the node, then either remove {0}/{1} and restart with a fixed program, or skip "
                                  "the message: lockstep skip {2} --data {0}",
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
                            .capture = {.quota_bytes = config.snapshot_quota_bytes / layout.executors}};
}

}  // namespace lockstep
