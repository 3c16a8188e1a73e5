// SPDX-License-Identifier: Apache-2.0
#include "replay/core/replayer.hpp"

#include <fmt/format.h>

#include <algorithm>
#include <bit>
#include <nlohmann/json.hpp>
#include <utility>

#include "base/log.hpp"
#include "base/text.hpp"
#include "cluster/transport/build_id.hpp"
#include "journal/format/hard_state.hpp"
#include "journal/repair/skips.hpp"
#include "journal/snapshot/snapshot_writer.hpp"
#include "replay/core/breaks.hpp"
#include "replay/core/releases.hpp"
#include "replay/core/replay.hpp"
#include "replay/core/replay_start.hpp"
#include "replay/core/snapshot_check.hpp"
#include "replay/core/stored_manifest.hpp"
#include "runtime/crash/crash_marker.hpp"
#include "runtime/executor/executor.hpp"
#include "runtime/storage/checkpoint_agent.hpp"
#include "runtime/storage/kept_objects.hpp"
#include "runtime/storage/snapshot_agent.hpp"
#include "runtime/upgrade/state_migration.hpp"

namespace lockstep {
namespace {

std::unexpected<Error> journal_shortened(const DataDirectory& directory, std::uint64_t batch) {
  return fail(ErrorCode::incomplete,
              fmt::format("{}: batch {} was removed from the journal during the replay; run the command again",
                          directory.path(), batch));
}

/// Finds the newest starting point for a replay that is at or before `batch` and within the release of `directory`.
Result<ReplayStart> start_in_release(const DataDirectory& directory, std::uint64_t batch, ActorReading reading) {
  const Release& release = directory.release();
  if (release.start) batch = std::max(batch, directory.first().batch);
  auto start =
      LOCKSTEP_TRY(find_replay_start(directory.disk(), directory.path(), batch, SnapshotUse::inspection, reading));
  // The start file may have been computed because the release's first snapshot has a damaged actor.
  const bool replaces_first = reading == ActorReading::defer && !directory.start_file().empty();
  const std::uint64_t earliest = release.first_batch() + (replaces_first ? 1 : 0);
  if (start.position.index >= earliest && start.position.index <= release.last_batch()) return start;
  if (!directory.start_file().empty()) return start_from_snapshot(directory.disk(), directory.start_file());
  return fail(ErrorCode::incomplete, fmt::format("{}: release {} has no usable snapshot up to batch {}",
                                                 directory.path(), release.genesis.release, batch));
}

/// Returns advice for a hash mismatch at `batch` if another build of the program recorded that batch's hashes.
/// Otherwise returns an empty string.
std::string explain_other_build(const DataDirectory& directory, std::uint64_t batch) {
  if (const auto& end = directory.release().end) {
    if (end->old_build == own_build_bytes()) return "";
    return fmt::format("another build ({}) ran release {}; use that build",
                       std::bit_cast<cluster::BuildId>(end->old_build).text(), end->from.release);
  }
  const auto state = load_hard_state(directory.disk(), directory.path());
  if (!state || state->last_build.id == LastBuild::Id{}) return "";
  const auto last = std::bit_cast<cluster::BuildId>(state->last_build.id);
  if (last != cluster::own_build())
    return fmt::format(
        "another build ({}) last ran this journal, so a changed handler may explain the difference; verify "
        "with that build, or from the newest snapshot with `verify --from end`",
        last.text());
  const std::uint64_t start = state->last_build.start_index;
  if (batch > start) return "";
  const auto snapshot = std::ranges::lower_bound(directory.snapshots(), start, {}, &Position::batch);
  const bool has_records = snapshot != directory.snapshots().end() && snapshot->seq < directory.last().seq;
  return fmt::format(
      "another build wrote the batches up to {}, so a changed handler may explain the difference; verify "
      "those batches with that build, and the later batches with `verify --from {}`",
      start, has_records ? std::to_string(snapshot->seq + 1) : "end");
}

std::string explain_mismatch(const DataDirectory& directory, std::uint64_t batch) {
  const auto breaks = find_breaks(directory, batch, batch).value_or(std::vector<KnownBreak>());
  return breaks.empty() ? explain_other_build(directory, batch) : breaks.front().text();
}

Result<void> save_shard(const Shard& shard, const SavedTables& tables, SnapshotWriter& writer) {
  writer.begin_shard(shard.effects, tables.digest);
  writer.begin_arena(0, 0, tables.image.size());
  LOCKSTEP_TRY(writer.add_pages(tables.image));
  for (std::uint32_t i = 0; i < shard.memory.arena_count(); ++i) {
    writer.begin_arena(shard.memory.owner_of(i).type, shard.memory.owner_of(i).key, shard.memory.image(i).size());
    LOCKSTEP_TRY(writer.add_pages(shard.memory.image(i)));
  }
  return {};
}

}  // namespace

const char* verdict_name(Verification::Verdict verdict) {
  constexpr const char* names[] = {"equal", "diverged", "incomplete"};
  return names[std::to_underlying(verdict)];
}

void to_json(nlohmann::json& out, const Verification& verification) {
  out = {{"verdict", verdict_name(verification.verdict)}, {"equal_up_to_batch", verification.equal_up_to_batch}};
  if (!verification.reason.empty()) out["reason"] = verification.reason;
  if (!verification.breaks.empty()) out["breaks"] = verification.breaks;
  if (!verification.left_out.empty()) out["left_out"] = verification.left_out;
}

Result<std::unique_ptr<Replayer>> Replayer::open(const DataDirectory& directory, const Application& application,
                                                 std::uint64_t batch, ReplayerOptions options) {
  std::unique_ptr<Replayer> replayer(new Replayer(directory, application, std::move(options)));
  batch = std::min(batch, directory.last().batch);
  const Result<void> loaded = replayer->load(batch);
  if (loaded) return replayer;
  // A start after `batch` shows that no earlier one is available.
  if (replayer->start_.batch > batch) return std::unexpected(loaded.error());
  return replayer->open_before_damage(loaded.error());
}

ActorReading Replayer::actor_reading() const {
  if (options_.migrates) return ActorReading::defer;  // migrate() reads them.
  return options_.loads_all_actors || options_.own_threads ? ActorReading::keep : ActorReading::defer;
}

Result<ReplayStart> Replayer::choose_start(std::uint64_t batch) const {
  if (!options_.snapshot_file.empty()) return start_from_snapshot(directory_.disk(), options_.snapshot_file);
  return start_in_release(directory_, batch, actor_reading());
}

/// Converts `start` for the application, as an upgrade at that position would.
Result<void> Replayer::migrate(ReplayStart& start) const {
  const Genesis old = *start.genesis;
  start.genesis->application = application_.digest();
  start.genesis->release = application_.release();
  if (!start.snapshot) {
    const Manifest manifest = LOCKSTEP_TRY(read_manifest(directory_.disk(), directory_.path(), old));
    const UpgradePlan plan = plan_upgrade(manifest, old, application_, *start.genesis, old.history);
    if (plan.is_compatible()) return {};
    return fail(ErrorCode::incompatible, fmt::format("cannot upgrade from release {} to release {}:\n  {}", plan.from,
                                                     plan.to, join(plan.problems, "\n  ")));
  }
  LOCKSTEP_TRY(start.snapshot->check_root());
  LOCKSTEP_TRY(check_snapshot_structure(directory_.disk(), start.snapshot->path(), &application_));
  MemorySnapshot state = LOCKSTEP_TRY(MemorySnapshot::copy_of(*start.snapshot));
  LOCKSTEP_TRY(migrate_snapshot(state, application_, *start.genesis));
  start.snapshot.emplace(LOCKSTEP_TRY(state.reader()));
  return {};
}

/// Creates the executors in the state of `start`, whose snapshot they may take.
Result<void> Replayer::restore(ReplayStart& start, const Execution::Options& options) {
  if (!start.snapshot || options_.migrates) {
    execution_ = LOCKSTEP_TRY(start.execution(application_, genesis_, options));
    return {};
  }
  SnapshotReader& snapshot = *start.snapshot;
  auto structure = LOCKSTEP_TRY(StructureCheck::of(snapshot, &application_));
  if (actor_reading() == ActorReading::defer && snapshot.header().version >= first_snapshot_version_with_wakeups) {
    ReplayStart empty{start.genesis, std::nullopt, start.position};
    execution_ = LOCKSTEP_TRY(empty.execution(application_, genesis_, options));
    lazy_ = LOCKSTEP_TRY(LazySnapshot::restore(std::move(snapshot), std::move(structure), *execution_));
    return {};
  }
  if (start.images.empty()) start.images = LOCKSTEP_TRY(read_images(snapshot));
  for (std::size_t entry = 0; entry < start.images.size(); ++entry) {
    const SnapshotArena& arena = snapshot.arenas()[entry];
    LOCKSTEP_TRY(structure.check(arena, start.images[entry].bytes().first(arena.image_bytes)));
  }
  execution_ = LOCKSTEP_TRY(start.execution(application_, genesis_, options));
  return {};
}

Result<void> Replayer::load(std::uint64_t batch) {
  Disk& disk = directory_.disk();
  const std::string& path = directory_.path();
  auto from = LOCKSTEP_TRY(choose_start(batch));
  if (!from.genesis) return fail(ErrorCode::incomplete, fmt::format("{}: the journal is empty", path));
  if (options_.migrates) LOCKSTEP_TRY(migrate(from));
  genesis_ = *from.genesis;
  LOCKSTEP_TRY(check_application(application_, genesis_, disk, path));

  read_ = from.position;
  start_ = position_ = Position::after(read_);
  reader_.emplace(LOCKSTEP_TRY(JournalReader::open(disk, path, read_.index + 1)));

  // Avoid scanning the whole journal for skip records if possible. A
  // standalone node has a `skip-*` file or a flag in its hard state for each, if that hard state is as new as the
  // journal.
  const HardState& state = reader_->hard_state();
  const bool is_current =
      !state.is_member() && state.durable_index >= directory_.last().batch && directory_.releases().size() == 1;
  skips_ = LOCKSTEP_TRY(read_skips(disk, path, options_.scan_for_skips && !is_current)).all;

  if (from.snapshot && !options_.migrates) hashes_ = checkpoint_of(from.snapshot->header());
  std::vector<std::uint64_t> loads;
  if (options_.own_threads) loads = from.shard_loads(CrashMarkers::read_shard_loads(disk, path, genesis_.shards));
  const Result<void> restored = restore(from, {.executors = options_.executors,
                                               .max_batch_bytes = batch_bytes_limit,
                                               .skips = skips_,
                                               .unskip = options_.unskip,
                                               .sparse_buffers = true,
                                               .expected_loads = std::move(loads)});
  if (!restored && restored.error().code == ErrorCode::corrupt && actor_reading() == ActorReading::defer)
    restored_ = restored;
  LOCKSTEP_TRY(restored);

  if (options_.migrates) return {};
  LOCKSTEP_TRY(open_hash_log());
  if (!from.snapshot) return {};
  if (const Release& release = directory_.release(); read_.index == release.first_batch() && release.start)
    LOCKSTEP_TRY(note_comparison(check_new_root(*release.start, hashes_.root)));
  return note_comparison(recorded_.begin_at(hashes_));
}

Result<void> Replayer::open_hash_log() {
  recorded_ = LOCKSTEP_TRY(RecordedRoots::open(directory_.disk(), directory_.path()));
  recorded_.explain_with([this](std::uint64_t differing) { return explain_mismatch(directory_, differing); });
  return {};
}

Result<void> Replayer::reopen_journal() {
  const Skips skips = LOCKSTEP_TRY(read_skips(directory_.disk(), directory_.path(), false));
  if (skips.all != skips_)
    return fail(ErrorCode::incomplete, directory_.path() + ": the skipped invocations changed during the replay");
  reader_.emplace(LOCKSTEP_TRY(JournalReader::open(directory_.disk(), directory_.path(), read_.index + 1)));
  if (has_diverged()) return {};
  LOCKSTEP_TRY(open_hash_log());
  return position_.batch == 0 ? Result<void>() : note_comparison(recorded_.begin_at(hashes_));
}

Result<std::unique_ptr<Replayer>> Replayer::open_before_damage(const Error& failure) const {
  if (!has_damaged_actor() || start_.batch <= directory_.first().batch) return std::unexpected(failure);
  auto earlier = open(directory_, application_, start_.batch - 1, options_);
  if (!earlier || (*earlier)->start_.batch >= start_.batch) return std::unexpected(failure);
  log(LogLevel::warning, "snapshot", "skipped: {}", failure.message);
  return earlier;
}

Result<void> Replayer::note_comparison(Result<void> compared) {
  if (compared || compared.error().code != ErrorCode::diverged || options_.stop_at_mismatch) return compared;
  mismatch_ = compared.error().message;
  return {};
}

Result<void> Replayer::run_to(const Position& target) {
  if (target == position_ || (target.ends_batch && position_.ends_batch && target.batch == position_.batch)) return {};
  if (target.batch <= position_.completed_batch())
    return fail(ErrorCode::incomplete, fmt::format("{}: cannot replay to {}: the earliest available state is at {}",
                                                   directory_.path(), target.text(), position_.text()));
  if (lazy_) lazy_->load_due(target.time_ns);  // One pass over the snapshot costs less than one for each batch.
  LOCKSTEP_TRY(run_through(target.completed_batch()));
  return target.ends_batch ? Result<void>{} : run_inside_batch(target);
}

Result<void> Replayer::run_through(std::uint64_t batch, const std::function<bool()>& is_done) {
  batch = std::min(batch, directory_.last().batch);
  // A node also records a hash at shutdown, between checkpoints. Stop at the batch of the last recorded hash and
  // compare it explicitly, because no later checkpoint verifies that batch.
  if (const std::uint64_t hashed = directory_.last_hashed_batch();
      position_.completed_batch() < hashed && hashed < batch) {
    LOCKSTEP_TRY(run_batches(hashed, is_done));
    if (recorded_.last_equal_batch() < position_.batch) LOCKSTEP_TRY(verify_here());
  }
  return run_batches(batch, is_done);
}

Result<bool> Replayer::recover_through(std::uint64_t batch) {
  bool has_replaced = false;
  const auto kept = LOCKSTEP_TRY(list_kept_objects(directory_.disk(), directory_.path()));
  for (const std::uint64_t stop : kept) {
    if (stop < position_.batch || stop > batch) continue;
    LOCKSTEP_TRY(run_through(stop));
    has_replaced |= !restore_objects(directory_.disk(), directory_.path(), *execution_, hashes_).empty();
  }

  LOCKSTEP_TRY(run_through(batch));
  execution_->rebuild_hosted_objects();
  return has_replaced;
}

Result<void> Replayer::run_batches(std::uint64_t batch, const std::function<bool()>& is_done) {
  LOCKSTEP_TRY(load_status());
  if (batch <= position_.completed_batch()) return {};
  for (std::uint32_t i = 0; i < options_.executors; ++i) execution_->executor(i).get().pause_after(0, {});

  ReplaySettings settings;
  settings.own_threads = options_.own_threads;
  settings.from = read_;
  settings.last_index = batch;
  settings.is_done = is_done;
  settings.on_checkpoint = [this](const Checkpoint& checkpoint) -> Result<void> {
    if (mismatch_.empty()) LOCKSTEP_TRY(note_comparison(execution_->check_rebuilds(checkpoint.batch)));
    if (mismatch_.empty()) LOCKSTEP_TRY(note_comparison(recorded_.compare(checkpoint)));
    return options_.on_checkpoint ? options_.on_checkpoint(checkpoint) : Result<void>{};
  };
  settings.on_progress = [this](std::uint64_t seq) {
    if (options_.on_progress) options_.on_progress(seq);
    return !has_damaged_actor();
  };

  SystemClock clock;
  auto ran = replay_journal(*reader_, *execution_, clock, settings);
  LOCKSTEP_TRY(load_status());
  const ReplayResult run = LOCKSTEP_TRY(std::move(ran));
  read_ = run.end;
  position_ = Position::after(read_);
  hashes_ = run.final_state;
  traps_ += run.traps;

  if (run.activation)
    return fail(
        ErrorCode::incomplete,
        fmt::format("{}: the node has not completed the upgrade at seq {}; start the node, or replay only up to seq {}",
                    directory_.path(), run.activation->position.seq, read_.seq));
  if (read_.index < batch && !(is_done && is_done())) return journal_shortened(directory_, read_.index + 1);
  return {};
}

Result<void> Replayer::run_inside_batch(const Position& target) {
  LOCKSTEP_ASSERT(!target.invocation || options_.executors == 1, "a pause at an invocation requires one executor");
  BatchPool& pool = execution_->pool();
  if (read_.index < target.batch) {
    const auto batch = LOCKSTEP_TRY(reader_->next());
    if (!batch || batch->header->index != target.batch) return journal_shortened(directory_, target.batch);
    pool.add_committed(*batch);
    read_ = position_after(*batch->header);
  }

  for (std::uint32_t i = 0; i < options_.executors; ++i)
    execution_->executor(i).get().pause_after(target.invocation ? 0 : target.seq,
                                              target.invocation.value_or(InvocationId{}));

  for (bool all_paused = false; !all_paused;) {
    all_paused = true;
    for (std::uint32_t i = 0; i < options_.executors; ++i) {
      execution_->agent(i).do_work({});
      all_paused = all_paused && execution_->executor(i).get().is_paused();
    }
    LOCKSTEP_TRY(load_status());
    if (pool.executed_by_all() == target.batch)
      return fail(ErrorCode::usage,
                  fmt::format("{}: batch {} does not contain {}; `replay trace` lists the invocations",
                              directory_.path(), target.batch, target.text()));
  }

  position_ = target;
  return {};
}

Result<Verification> Replayer::verify_here() {
  if (mismatch_.empty()) LOCKSTEP_TRY(note_comparison(execution_->check_rebuilds()));
  if (mismatch_.empty() && position_.batch != 0) LOCKSTEP_TRY(note_comparison(recorded_.compare_end(hashes_)));
  if (const Release& release = directory_.release();
      mismatch_.empty() && !options_.migrates && position_.batch == release.last_batch())
    LOCKSTEP_TRY(note_comparison(check_old_root(*release.end, hashes_.root)));
  return verification_of(position_.batch);
}

Result<Verification> Replayer::verify() {
  const std::uint64_t batch = position_.batch;
  // Do not run to the end of a batch that is after the node's last recorded hash. There is nothing to compare it with,
  // and one of its handlers may have crashed the node.
  if (batch > directory_.last_hashed_batch()) return verification_of(batch);
  LOCKSTEP_TRY(run_through(batch));
  const Verification here = LOCKSTEP_TRY(verify_here());
  const std::uint64_t next = recorded_.next_batch();
  if (here.verdict != Verification::Verdict::incomplete || next == 0 || next > directory_.last().batch) return here;
  if (const auto ran = run_through(next); !ran) {
    if (ran.error().code != ErrorCode::corrupt || has_damaged_actor()) return std::unexpected(ran.error());
    return Verification{here.verdict, here.equal_up_to_batch, here.compared, here.not_recorded, ran.error().message};
  }
  LOCKSTEP_TRY(verify_here());
  return verification_of(batch);
}

Verification Replayer::verification_of(std::uint64_t batch) const {
  using enum Verification::Verdict;
  Verification result{equal, std::max(recorded_.last_equal_batch(), start_.batch), recorded_.compared(),
                      recorded_.not_recorded(), mismatch_};
  if (!mismatch_.empty()) {
    result.verdict = diverged;
  } else if (result.equal_up_to_batch < batch) {
    result.verdict = incomplete;
    result.reason = recorded_.unreadable();
    if (result.reason.empty()) result.reason = fmt::format("the node has recorded no hash that covers batch {}", batch);
  }
  return result;
}

std::string Replayer::pending_work() const {
  if (position_.ends_batch) return {};
  std::string text = fmt::format("batch {} continues to seq {}", read_.index, read_.seq);
  if (position_.invocation) return fmt::format("the later invocations of batch {} have not run", read_.index);
  if (application_.has_sends()) text += ", and its actor messages are delivered after that request";
  for (std::uint32_t i = 0; i < options_.executors; ++i) {
    if (execution_->executor(i).get().has_backlog())
      return text + "; earlier requests may not have run yet, because backpressure has paused their shard";
  }
  return text;
}

Result<void> Replayer::load_all_actors() {
  return lazy_ ? lazy_->load_all() : Result<void>();
}

void Replayer::for_each_actor(const std::function<void(const ActorSummary&)>& visit) {
  for (std::uint32_t number = 0; number < genesis_.shards; ++number) {
    const HostHandle host = execution_->host(execution_->placement().executor_of(number));
    ShardMemory& memory = host.shard(number).memory;
    memory.digest();
    for (std::uint32_t arena = 0; arena < memory.arena_count(); ++arena) {
      if (memory.is_stored(arena) || host.find(memory.owner_of(arena)) == nullptr) continue;
      visit({memory.owner_of(arena), memory.image(arena).size(), memory.digest_of(arena)});
    }
  }
  if (lazy_) lazy_->for_each_stored(visit);
}

Result<std::span<const std::byte>> Replayer::image(const Address& actor) {
  if (lazy_) {
    if (auto stored = lazy_->read_stored(actor); !stored || !stored->empty()) return stored;
  }
  const Actor* const found = execution_->host(execution_->owner(actor)).find(actor);
  return found != nullptr ? found->arena->image() : std::span<const std::byte>{};
}

Result<std::optional<StateView>> Replayer::state(const Address& actor) {
  const std::span<const std::byte> bytes = LOCKSTEP_TRY(image(actor));
  if (bytes.empty()) return std::nullopt;
  return StateView(*directory_.descriptor_of(actor.type), bytes);
}

Result<void> save_shards(Disk& disk, const std::string& to, std::span<const std::unique_ptr<Executor>> executors,
                         SnapshotHeader header, const Application& application, std::string_view suffix) {
  if (!header.last_break.exists()) header.last_break = executors[0]->last_break();
  auto writer = LOCKSTEP_TRY(SnapshotWriter::create(disk, to, header.index));
  std::vector<std::vector<SavedTables>> saved;
  for (const auto& executor : executors) saved.push_back(save_tables(*executor));
  for (std::uint32_t number = 0; number < saved[0].size(); ++number) {
    const std::uint32_t owner = executors[0]->options().placement->executor_of(number);
    LOCKSTEP_TRY(save_shard(executors[owner]->host().actors().shard(number), saved[owner][number], writer));
  }
  LOCKSTEP_TRY(writer.seal(header, application.schema()));
  for (bool verified = false; !verified;) verified = LOCKSTEP_TRY(writer.verify());
  return writer.publish(suffix);
}

Result<void> save_snapshot(Replayer& replayer, const std::string& to) {
  LOCKSTEP_TRY(replayer.load_all_actors());
  Disk& disk = replayer.directory().disk();
  const HardState state = LOCKSTEP_TRY(load_hard_state(disk, replayer.directory().path()));
  const SnapshotHeader header = snapshot_header_of(replayer.hashes(), state.cluster_id, encode(replayer.genesis()));
  return save_shards(disk, to, replayer.execution().all_executors(), header, replayer.application());
}

Result<std::uint64_t> save_snapshot_before(const DataDirectory& from, const Application& application, std::uint64_t seq,
                                           const std::string& to, ReplayerOptions options) {
  const Position position = LOCKSTEP_TRY(from.at_seq(seq));
  const std::uint64_t batch = position.batch - 1;
  if (batch == 0)
    return fail(ErrorCode::usage, fmt::format("seq {} is in the first batch, which needs no snapshot", seq));
  const Position before = LOCKSTEP_TRY(from.after_batch(batch));
  options.loads_all_actors = true;
  const DataDirectory release = LOCKSTEP_TRY(from.replayable_at(before));
  const auto replayer = LOCKSTEP_TRY(Replayer::open(release, application, batch, std::move(options)));
  LOCKSTEP_TRY(replayer->run_to(before));
  LOCKSTEP_TRY(save_snapshot(*replayer, to));
  const Verification verification = LOCKSTEP_TRY(replayer->verify());
  if (verification.verdict == Verification::Verdict::equal) return batch;
  return fail(
      verification.verdict == Verification::Verdict::diverged ? ErrorCode::diverged : ErrorCode::incomplete,
      fmt::format("{}: cannot confirm that the node held the replayed state: {}; use the build that the node ran, "
                  "or start from an existing snapshot",
                  from.path(), verification.reason));
}

}  // namespace lockstep
