// SPDX-License-Identifier: Apache-2.0
#include "server/startup/local_replica.hpp"

#include <fmt/format.h>

#include <algorithm>
#include <bit>
#include <cerrno>
#include <numeric>
#include <utility>

#include "base/host_limits.hpp"
#include "base/log.hpp"
#include "cluster/transport/build_id.hpp"
#include "journal/format/directory.hpp"
#include "journal/repair/skips.hpp"
#include "journal/repair/slice.hpp"
#include "replay/core/recorded_roots.hpp"
#include "replay/core/releases.hpp"
#include "replay/core/replayer.hpp"
#include "runtime/crash/crash_handler.hpp"
#include "runtime/executor/diagnostics/actor_metrics.hpp"
#include "runtime/storage/kept_objects.hpp"

namespace lockstep {
namespace {

/// Returns the load to expect of each shard, and makes the `stored` counters continue from it.
std::vector<std::uint64_t> resume_shard_loads(std::span<Counter> stored, ReplayStart& start) {
  std::vector<std::uint64_t> loads(stored.size());
  std::ranges::transform(stored, loads.begin(), &Counter::value);
  loads = start.shard_loads(std::move(loads));
  for (std::size_t shard = 0; shard < loads.size(); ++shard) stored[shard].set(loads[shard]);
  return loads;
}

void log_placement(const Placement& placement, std::span<const std::uint64_t> loads) {
  std::vector<std::uint64_t> shares(placement.executors());
  for (std::uint32_t shard = 0; shard < loads.size(); ++shard) shares[placement.executor_of(shard)] += loads[shard];
  const std::uint64_t total = std::reduce(shares.begin(), shares.end());
  if (shares.size() == 1 || total == 0) return;
  log(LogLevel::info, "node",
      "assigned the shards by load: the busiest of {} executors has {}% of the earlier handlers", shares.size(),
      (100 * std::ranges::max(shares) + total / 2) / total);
}

BuildDigest own_build_digest() {
  return std::bit_cast<BuildDigest>(cluster::own_build());
}

}  // namespace

HistorySettings history_settings(const NodeConfig& config) {
  return {.journal_bytes = config.journal_kept_bytes,
          .journal_hours = config.journal_kept_hours,
          .history_bytes = config.snapshot_history_bytes,
          .keep = config.snapshots_kept,
          .backup_bytes = config.backup_kept_bytes};
}

std::uint64_t crash_conditions(const NodeConfig& config) {
  const std::uint64_t conditions[] = {xxh3_64(object_bytes(cluster::own_build())), config.handler_timeout_ms,
                                      host_limits().memory_bytes};
  return xxh3_64(std::as_bytes(std::span(conditions)));
}

Result<std::unique_ptr<LocalReplica>> LocalReplica::open(const NodeEnvironment& env, const HardState& identity,
                                                         const Genesis& genesis, ReplayPlan plan) {
  std::unique_ptr<LocalReplica> replica(new LocalReplica(env, identity, genesis));
  replica->fence_ = plan.fence;
  replica->awaits_verdict_ = plan.awaits_verdict;
  replica->resumed_batch_ = plan.resumed_batch;

  const std::int64_t began_ns = env.clock.steady_ns();
  while (LOCKSTEP_TRY(replica->restore(plan)) == Restored::must_repeat) replica->release_state();
  replica->execution_->corruption().tolerate(replica->memory_faults_.untracked_types);

  // A ban must not run out before the node serves.
  const std::int64_t replay_ns = env.clock.steady_ns() - began_ns;
  Bans& bans = replica->execution_->bans();
  for (const Skip& skip : recent_skips_of(replica->skips_.all, own_build_digest(), env.clock.real_ns())) {
    const bool is_new = replica->is_new(skip);
    bans.ban_after(skip, is_new ? env.clock.real_ns() : skip.time_ns + replay_ns);
  }
  for (const InvocationId& cause : replica->skips_.unbanned) bans.unban(cause);

  // A replay that ends at an upgrade serves nothing. The next release needs the stored evidence to skip a crash.
  if (!replica->activation()) LOCKSTEP_TRY(replica->crash_file_->begin_serving(!replica->is_log_only()));
  return replica;
}

Result<LocalReplica::Restored> LocalReplica::restore(ReplayPlan& plan) {
  start_index_ = plan.start.position.index;
  LOCKSTEP_TRY(remove_temporary_snapshots(env_.disk(), config_.data));
  const Execution::Options options = LOCKSTEP_TRY(execution_options(plan));
  if (!has_state()) {
    LOCKSTEP_TRY(open_without_state(plan.journal_end, options));
    return Restored::done;
  }

  LOCKSTEP_TRY(load_state(plan, options));
  log_skips();

  const std::int64_t began_ns = env_.clock.steady_ns();
  const Result<ReplayResult> run = replay(plan);
  if (!run && fence_) {
    LOCKSTEP_TRY(handle_mismatch(plan, run.error()));
    return Restored::must_repeat;
  }

  replayed_ = LOCKSTEP_TRY(run);
  judge_corruption();
  LOCKSTEP_TRY(prepare_to_serve(plan, env_.clock.steady_ns() - began_ns));
  return Restored::done;
}

Result<void> LocalReplica::load_state(ReplayPlan& plan, Execution::Options options) {
  options.shard_loads = crash_markers_->shard_loads();
  options.expected_loads = resume_shard_loads(options.shard_loads, plan.start);
  execution_ = LOCKSTEP_TRY(plan.start.execution(env_.application, genesis_, options));
  log_placement(execution_->placement(), options.expected_loads);

  const std::uint32_t recorders = env_.is_member() && config_.evidence_bytes != 0 ? execution_->executors() : 0;
  for (std::uint32_t i = 0; i < recorders; ++i)
    recorders_.emplace_back(execution_->host(i).get(), config_.evidence_bytes / recorders, plan.start.position.index);

  // The break of a skip gives no reason for a rebuild to differ.
  const HistoryBreak& confirmed = identity_.confirmed_break;
  const auto has_it = [&](const Skip& skip) { return skip.history_break.last_batch == confirmed.last_batch; };
  const bool is_of_skip = std::ranges::any_of(skips_.all, has_it);
  for (std::uint32_t i = 0; i < execution_->executors(); ++i)
    if (!is_of_skip && execution_->executor(i).last_break().last_batch < confirmed.last_batch)
      execution_->host(i).accept_rebuild_differences();
  return open_hash_log(plan.journal_end.index);
}

/// Returns true if no earlier process has served with the skip.
bool LocalReplica::is_new(const Skip& skip) const {
  return skip.end_batch() >= hashed_before_start_ && skip.end_batch() >= start_index_;
}

void LocalReplica::log_skips() const {
  for (const Skip& skip : recent_skips())
    log(LogLevel::error, "node", "{}", describe_skip(env_.application, skip, true));
  for (const Skip& skip : skips_.all)
    if (skip.is_by_operator() && is_new(skip))
      log(LogLevel::warning, "node", "skipping invocation {}, as an operator decided; the skip {}",
          skip.invocation.text(), effect_of(skip));
  if (halted_before_) log_halt();
}

/// A replay that has ended at an upgrade or before a crash does not go on to serve.
Result<void> LocalReplica::prepare_to_serve(const ReplayPlan& plan, std::int64_t replay_ns) {
  // Until a snapshot follows a break, only these hashes keep the next replay from changing the results again.
  if (identity_.confirmed_break.last_batch > plan.start.position.index) LOCKSTEP_TRY(hash_log_->sync());
  if (replayed_.activation) return save_state(replayed_.final_state);
  if (halted_before_) return {};

  make_snapshots(plan, replay_ns);
  if (plan.needs_snapshot) execution_->snapshots()->require_snapshot(plan.start.position.index);
  // Until all members have saved the objects, only this process and the file of the kept ones can rebuild them.
  if (uses_kept_objects_) snapshots_->request_snapshot(/*saves_objects=*/true);

  if (const HistoryBreak last = execution_->snapshots()->last_break(); last.exists())
    log(LogLevel::info, "node", "the history has a break: {}", last.text());
  return open_actor_log();
}

/// Decides who has corrupted the state of the previous node in this process. The replay has ended at the same batch.
void LocalReplica::judge_corruption() {
  const std::optional<std::uint32_t> type = std::exchange(memory_faults_.suspect_type, std::nullopt);
  if (!type) return;

  const std::string copy = std::exchange(memory_faults_.kept_copy, {});
  if (!copy.empty() && fence_) {
    log(LogLevel::error, "node", "{} has the state that this node had, with its corruption", copy);
  } else if (const auto removed = copy.empty() ? Result<void>() : env_.disk().remove(copy); !removed) {
    log(LogLevel::warning, "node", "{}", removed.error().message);
  }

  for (const ActorType& each : env_.application.actors()) {
    const bool is_suspect = *type == CorruptionAlarm::any_type || *type == each.id;
    if (fence_ || !is_suspect || !execution_->has_corrupt_actor(each.id)) continue;

    memory_faults_.untracked_types.push_back(each.id);
    return log(LogLevel::error, "node",
               "the replay has corrupted an actor of {0} too, so a handler makes untracked writes; the node serves on; "
               "find the handler with `{1} verify --checked --data {2}`, and upgrade to its fix",
               each.name, program_invocation_name, config_.data);
  }

  ++memory_faults_.host_faults;
  log(LogLevel::error, "node", "{}; test the host's memory, and look for a query handler that writes to its actor",
      fence_ ? "the corrupt memory has changed the results of this node" : "rebuilt the corrupt state from the disk");
}

MemoryFaults LocalReplica::next_memory_faults() {
  MemoryFaults next = memory_faults_;
  if (execution_->corruption().is_raised()) next.suspect_type = execution_->corruption().actor_type();
  next.kept_copy = kept_copy_;
  return next;
}

Result<void> LocalReplica::open_crash_markers(const ReplayPlan& plan) {
  crash_markers_.emplace(LOCKSTEP_TRY(CrashMarkers::open(env_.disk(), config_.data, genesis_.shards)));
  crash_markers_->truncate(plan.journal_end.index);
  for (const InvocationInfo& each : crash_markers_->interrupted())
    log(LogLevel::info, "node", "the previous process was killed during {}; this is not counted as a crash{}",
        fmt::to_string(describe_invocation(env_.application, each)),
        each.id.is_valid()
            ? fmt::format(
                  "; if it keeps happening there, stop {} and run: lockstep recover skip {} --data {} --confirm",
                  env_.is_member() ? "every member" : "the node", each.id.text(), config_.data)
            : "");
  return {};
}

/// Reads the skips and the crash record. Sets crash_ if the node waits or halts for a crash of its own.
Result<void> LocalReplica::read_crash_record(const ReplayPlan& plan) {
  skips_ = LOCKSTEP_TRY(read_skips(env_.disk(), config_.data, /*force_scan=*/false, plan.scanned_from_index));

  crash_file_ = LOCKSTEP_TRY(CrashFile::open(env_.reactor().blocking_disk(), config_.data,
                                             {.conditions = crash_conditions(config_),
                                              .journal_end = plan.journal_end.index,
                                              .is_standalone = !env_.is_member(),
                                              .awaits_journal = config_.durability == Durability::none,
                                              .build = own_build_digest()}));
  if (identity_.recovery_state != RecoveryState::normal) LOCKSTEP_TRY(crash_file_->distrust());
  if (!env_.is_member()) crash_file_->note_committed_earlier(plan.journal_end.index);
  crash_file_->note_seen(plan.start.position.index);

  const VerdictWait wait = crash_file_->wait();
  const bool ends_at_upgrade = identity_.activation_index > plan.start.position.index;
  LOCKSTEP_ASSERT(wait.is_waiting == 0 || !has_state() || plan.halts || ends_at_upgrade,
                  "a waiting member must not execute");
  if (wait.is_waiting != 0)
    unhandled_verdicts_ = LOCKSTEP_TRY(read_verdicts(env_.disk(), config_.data, wait.handled_batch, plan.commit_index));

  // A standalone node need not halt if it starts from a saved state that follows the crash.
  const Crash crash = crash_file_->crash();
  const bool halts = plan.halts && !fence_ && (env_.is_member() || crash.invocation.id.batch > start_index_);
  crash_ = crash.count != 0 && (halts || awaits_verdict_) ? std::optional(crash) : std::nullopt;
  halted_before_ = halts ? crash_ : std::nullopt;
  if (!crash_) return {};

  const CrashCause cause = find_crash_cause(env_.disk(), config_.data, crash.invocation);
  skip_choice_ = choose_skip(crash, cause, skips_.all, env_.clock.real_ns());
  return {};
}

/// A standalone node has the only say, so it skips a handler that has crashed twice at once, if it may.
Result<void> LocalReplica::skip_crash_alone(ReplayPlan& plan) {
  Disk& disk = env_.reactor().blocking_disk();
  const auto hashes = read_hash_log(disk, config_.data);
  crash_file_->note_seen(!hashes ? plan.journal_end.index : hashes->entries.empty() ? 0 : hashes->entries.back().index);
  if (!config_.skips_crashes() || !skip_choice_.obstacle.empty() || may_have_released_crash()) return {};

  LOCKSTEP_TRY(store_skip(disk, config_.data, skip_choice_.skip.within(0, plan.journal_end.index)));
  plan.halts = false;
  return read_crash_record(plan);
}

bool LocalReplica::may_have_released_crash() const {
  return halted_before_->invocation.id.batch < crash_file_->first_unseen(0);
}

Skip LocalReplica::expected_skip() const {
  Skip skip = skip_choice_.skip;
  if (may_have_released_crash()) skip.narrow();
  return skip;
}

void LocalReplica::log_halt() const {
  const InvocationInfo& invocation = halted_before_->invocation;
  const std::string_view obstacle = skip_choice_.obstacle;
  const std::string outlook =
      !config_.skips_crashes() ? ""
      : !obstacle.empty()      ? fmt::format("Only an operator can skip it, because {}. ", obstacle)
      : may_have_released_crash()
          ? "Only an operator can skip it, with --confirm, because clients may have seen its batch. "
          : "The members will skip it once none can have released its batch. If the halt lasts: ";
  const std::string admin = config_.admin.empty() || config_.admin.ends_with(":0") ? "ADDRESS" : config_.admin;
  log(LogLevel::error, "node",
      "{}: the program crashed {} times, last in {}; halting before its batch. Only stale queries are served. {}{}",
      config_.data, halted_before_->count,
      fmt::to_string(describe_invocation(env_.application, invocation, true, halted_before_->string_key)), outlook,
      env_.is_member()
          ? fmt::format("This member still stores the log and votes. Either restart it with a fixed program, or "
                        "leave all members running and run: lockstep recover skip {} --admin {}",
                        invocation.id.text(), admin)
          : fmt::format("Stop the node, then either start a fixed program or run: lockstep recover skip {} --data {}",
                        invocation.id.text(), config_.data));

  const Skip skip = expected_skip();
  log(LogLevel::warning, "node", "a skip {}; {}", effect_of(skip), remaining_risk_of(skip));
}

void LocalReplica::log_wait() const {
  const std::string cause =
      crash_ ? "the program crashed in " +
                   fmt::to_string(describe_invocation(env_.application, crash_->invocation, true, crash_->string_key)) +
                   "; "
             : "";
  log(LogLevel::warning, "node", "{}: {}this member executes nothing until a majority has committed a skip or a retry",
      config_.data, cause);
}

std::vector<Skip> LocalReplica::recent_skips() const {
  std::vector<Skip> recent = recent_skips_of(skips_.all, own_build_digest(), env_.clock.real_ns());
  std::erase_if(recent, [](const Skip& skip) { return skip.is_by_operator(); });
  return recent;
}

cluster::Verdicts::Options LocalReplica::verdict_options() const {
  return {.file = crash_file_.get(),
          .skips = skips_,
          .unhandled = unhandled_verdicts_,
          .crash = crash_,
          .choice = skip_choice_,
          .is_halted = halted_before_.has_value(),
          .is_fenced = fence_.has_value(),
          .is_automatic = config_.skips_crashes(),
          .election_ms = config_.election_ms};
}

ExecutorActivity LocalReplica::activity() {
  ExecutorActivity sum;
  for (const CrashMarker& marker : std::span(crash_markers_->slots(), execution_->executors())) {
    const std::uint64_t steps = marker.steps.load(std::memory_order_relaxed);
    sum.handlers += steps;
    // A rebuild has no time limit, so it must not make the node look stuck.
    if (marker.is_paused()) sum.handlers += static_cast<std::uint64_t>(env_.clock.steady_ns());
    if (marker.limit.load(std::memory_order_relaxed) != TimeLimit::handler) sum.local_work += steps;
  }
  for (std::uint32_t i = 0; i < execution_->executors(); ++i) sum.messages += execution_->host(i).metrics().messages();
  // Count snapshot writes as activity, because the executors wait for the snapshot writer if it falls behind.
  if (const SnapshotControl* const control = execution_->snapshots())
    sum.local_work += control->written_bytes.load(std::memory_order_relaxed);
  return sum;
}

std::optional<InvocationInfo> LocalReplica::running_invocation() {
  for (const CrashMarker& marker : std::span(crash_markers_->slots(), execution_->executors()))
    if (const auto running = marker.running()) return running->invocation;
  return std::nullopt;
}

std::uint64_t LocalReplica::state_bytes() {
  std::uint64_t bytes = 0;
  for (std::uint32_t i = 0; i < execution_->executors(); ++i)
    bytes += execution_->host(i).metrics().state_bytes.value();
  return bytes;
}

MemoryBudget LocalReplica::measure_memory() {
  std::uint64_t table_bytes = state_bytes();  // The state outside the arenas, which a snapshot copies at once.
  std::uint64_t doubling_bytes = 0;
  for (std::uint32_t i = 0; i < execution_->executors(); ++i) {
    for (std::size_t type = 0; type < env_.application.actors().size(); ++type) {
      const ActorTypeMetrics& metrics = execution_->host(i).metrics().at(type);
      table_bytes -= std::min(table_bytes, metrics.used_bytes.value());
      doubling_bytes = std::max(doubling_bytes, metrics.doubling_bytes.value());
    }
  }
  // state_bytes() is as old as the last checkpoint, and a few requests can store many large replies.
  table_bytes = std::max(table_bytes, execution_->reply_store().taken_bytes());
  std::uint64_t user_bytes = 0;
  for (std::uint32_t i = 0; i < execution_->executors(); ++i)
    for (const ReplyStore::Pool pool : {ReplyStore::small, ReplyStore::large})
      user_bytes += execution_->executor(i).user_reply_bytes(pool);
  return {config_.read_memory(), table_bytes + doubling_bytes, user_bytes};
}

std::uint32_t LocalReplica::user_reply_kib() const {
  const bool has_users = !config_.jwks.empty() || !config_.issuers.empty();
  const std::uint64_t bytes = memory_.user_reply_limit_bytes();
  return has_users && bytes < genesis().reply_bytes ? static_cast<std::uint32_t>(bytes >> 10U) : 0;
}

std::uint64_t LocalReplica::executed_batch() const {
  return std::max({crash_markers_->executed_batch(), hash_log_->last_index(), replayed_.end.index});
}

Result<Execution::Options> LocalReplica::execution_options(ReplayPlan& plan) {
  LOCKSTEP_TRY(open_crash_markers(plan));
  if (!env_.is_member()) LOCKSTEP_TRY(remove_foreign_skips(env_.disk(), config_.data, plan.scanned_from_index));
  LOCKSTEP_TRY(read_crash_record(plan));
  if (!env_.is_member() && halted_before_) LOCKSTEP_TRY(skip_crash_alone(plan));

  const std::span markers(crash_markers_->slots(), env_.layout.executors());
  if (!config_.is_simulated) {
    data_limit_.emplace(markers);
    watchdog_ =
        std::make_unique<Watchdog>(markers, slow_handlers_, config_.handler_timeout_ms, config_.query_timeout_ms);
  }

  TimeSlice::Limit read_slice{.clock = &env_.clock};
  if (config_.poll_budget_bytes != 0) read_slice.time_ns = 0;  // The simulator's clock stands still during a poll.
  return Execution::Options{.executors = env_.layout.executors(),
                            .perimeters = config_.perimeters,
                            .buffers = config_.batch_buffers,
                            .max_batch_bytes = config_.max_batch_bytes,
                            .skips = skips_.all,
                            .crash_markers = crash_markers_->slots(),
                            .crash_file = crash_file_.get(),
                            .capture = {.quota_bytes = config_.snapshot_quota_bytes / env_.layout.executors(),
                                        .quota_grows = config_.snapshot_quota_grows},
                            .own_routes = RouteFilter::of_member(identity_.node_id()),
                            .read_slice = read_slice};
}

/// Opens the file of state hashes and drops those after batch `last_index`, which is the end of the journal.
Result<void> LocalReplica::open_hash_log(std::uint64_t last_index) {
  auto opened =
      LOCKSTEP_TRY(HashLog::open(env_.disk(), config_.data, identity_.cluster_id, identity_.replica_id, last_index));
  hash_log_ = std::make_unique<HashLog>(std::move(opened));
  hashed_before_start_ = hash_log_->last_index();
  crash_file_->note_seen(hashed_before_start_);

  const std::string path = config_.data + "/" + hash_log_name;
  if (hash_log_->recreated())
    log(LogLevel::warning, "node",
        "{}: recreated the file, which had no header (probably a crash during creation); hashes will be recomputed "
        "from the journal",
        path);
  if (hash_log_->torn_bytes() != 0)
    log(LogLevel::warning, "node", "{}: truncated {} torn or corrupt bytes; the hashes in them are lost", path,
        hash_log_->torn_bytes());
  if (hash_log_->truncated_index() != 0)
    log(LogLevel::warning, "node",
        "{}: truncated hashes of unsynced batches up to batch {}; the journal ends at batch {}", path,
        hash_log_->truncated_index(), last_index);

  const SharedCursor* const durable = config_.durability != Durability::none ? &execution_->pool().durable() : nullptr;
  checkpoints_ = std::make_unique<CheckpointAgent>(execution_->collector(), *hash_log_, durable);
  return {};
}

void LocalReplica::note_recorded(const HashLogContent& recorded) {
  for (const HashEntry& entry : recorded.entries) {
    if ((entry.flags & hash_entry_served) != 0) last_served_ = checkpoint_of(entry);
    if (entry.kind == HashKind::checkpoint) last_recorded_ = checkpoint_of(entry);
  }
}

/// Makes the hashes at the start available to peers. They may not have confirmed those before a saved state yet.
void LocalReplica::remember_start(const ReplayPlan& plan, const HashLogContent& recorded) {
  if (!plan.is_saved) return checkpoints_->remember(checkpoint_of(plan.start.snapshot->header()));
  for (const HashEntry& entry : recorded.entries) {
    const bool is_unconfirmed = entry.index > identity_.snapshot_index && entry.index <= plan.start.position.index;
    if (entry.index == identity_.snapshot_index || (is_unconfirmed && entry.kind == HashKind::checkpoint))
      checkpoints_->remember(checkpoint_of(entry));
  }
}

cluster::Fence LocalReplica::fence_for(const RebuildDifference& difference) const {
  cluster::Fence fence{.batch = difference.batch, .cause = cluster::Fence::Cause::rebuild, .is_in_rebuild = true};
  const auto recorded = read_hash_log(env_.reactor().blocking_disk(), config_.data).value_or(HashLogContent{});
  for (const HashEntry& entry : recorded.entries) {
    const bool precedes_change = difference.seq == 0 || entry.last_seq < difference.seq;
    if (precedes_change && entry.index < fence.batch) fence.equal_batch = entry.index;
  }
  return fence;
}

/// Sets fence_ and fails if a rebuild has differed in the replay up to `batch`.
Result<void> LocalReplica::check_rebuilds(std::uint64_t batch) {
  Result<void> equal = execution_->check_rebuilds(batch);
  if (equal) return equal;
  fence_ = fence_for(*execution_->rebuild_difference());
  fence_->cause = cluster::Fence::Cause::replay;  // The next start tries again, perhaps in a repaired environment.
  return equal;
}

void LocalReplica::rebuild_objects(const ReplayPlan& plan, const Checkpoint& state) {
  if (const std::string difference = restore_objects(env_.disk(), config_.data, *execution_, state);
      !difference.empty()) {
    uses_kept_objects_ = true;
    log(LogLevel::error, "node",
        "{0}: {1}. Continuing from the save that the node made when it stopped. A crash could change results, so find "
        "the cause with `{2} verify --checked --data {0}`, and upgrade to its fix",
        config_.data, difference, program_invocation_name);
  }
  // The pause of an upgrade includes the constructions, so that no unreported stall follows it.
  plan.needs_snapshot ? execution_->load_hosted_objects() : execution_->rebuild_hosted_objects();
}

/// Returns the batches at which a replay up to `last_index` stops for a comparison that no checkpoint makes.
Result<std::set<std::uint64_t>> LocalReplica::replay_stops(std::uint64_t last_index, bool ends_between_checkpoints) {
  std::set<std::uint64_t> stops{last_index};
  if (ends_between_checkpoints) stops.insert(std::min(hash_log_->last_index(), last_index));
  if (!env_.application.has_hosted_objects()) return stops;

  const auto kept = LOCKSTEP_TRY(list_kept_objects(env_.disk(), config_.data));
  for (const std::uint64_t batch : kept)
    if (start_index_ <= batch && batch < last_index) stops.insert(batch);
  return stops;
}

Result<ReplayResult> LocalReplica::replay(const ReplayPlan& plan) {
  const ReplayStart& start = plan.start;
  Disk& disk = env_.disk();
  auto content = LOCKSTEP_TRY(read_hash_log(disk, config_.data));
  note_recorded(content);
  if (start.snapshot) remember_start(plan, content);
  const bool ends_between_checkpoints = !content.entries.empty() && content.entries.back().kind == HashKind::closing;
  RecordedRoots roots(std::move(content));

  const auto fence_if_diverged = [&](const Checkpoint& at, Result<void> equal) {
    if (equal || equal.error().code != ErrorCode::diverged) return equal;
    const std::uint64_t equal_batch = std::max(roots.last_equal_batch(), start.position.index);
    fence_ = cluster::Fence{at.batch, {}, cluster::Fence::Cause::replay, std::min(equal_batch, at.batch - 1)};
    has_served_other_results_ =
        last_served_.batch > at.batch || (last_served_.batch == at.batch && last_served_.effects != at.effects);
    return equal;
  };

  if (start.snapshot) {
    const Checkpoint restored = checkpoint_of(start.snapshot->header());
    LOCKSTEP_TRY(fence_if_diverged(restored, roots.begin_at(restored)));
    LOCKSTEP_TRY(hash_log_->append(hash_entry(restored, HashKind::resumed, true)));
  }

  auto reader = LOCKSTEP_TRY(JournalReader::open(disk, config_.data, start.position.index + 1));
  ReplaySettings options;
  options.own_threads = !config_.is_simulated;
  options.from = start.position;
  options.perimeters = config_.perimeters;
  options.last_index = plan.commit_index;
  if (halted_before_) options.last_index = std::min(options.last_index, halted_before_->invocation.id.batch - 1);

  options.on_checkpoint = [&](const Checkpoint& checkpoint) -> Result<void> {
    LOCKSTEP_TRY(check_rebuilds(checkpoint.batch));
    LOCKSTEP_TRY(fence_if_diverged(checkpoint, roots.compare(checkpoint)));
    checkpoints_->remember(checkpoint);
    // Mark the entry as durable, because recovery has synced every replayed batch.
    return hash_log_->append(hash_entry(checkpoint, HashKind::checkpoint, true));
  };
  if (plan.progress) options.on_progress = [&](std::uint64_t seq) { return plan.progress(seq, plan.journal_end.seq); };

  const auto run_through = [&](std::uint64_t index) -> Result<ReplayResult> {
    options.last_index = index;
    ReplayResult run = LOCKSTEP_TRY(replay_journal(reader, *execution_, env_.clock, options));
    options.from = run.end;

    if (!halted_before_) rebuild_objects(plan, run.final_state);
    LOCKSTEP_TRY(check_rebuilds(UINT64_MAX));
    if (run.end.index != 0 && !halted_before_)
      LOCKSTEP_TRY(fence_if_diverged(run.final_state, roots.compare_end(run.final_state)));
    if (run.activation && !is_within_break(disk, config_.data, *run.activation))
      LOCKSTEP_TRY(fence_if_diverged(run.final_state, check_old_root(*run.activation, run.final_state.root)));
    return run;
  };

  const auto stops = LOCKSTEP_TRY(replay_stops(options.last_index, ends_between_checkpoints));
  ReplayResult run;
  for (const std::uint64_t stop : stops) {
    const std::uint64_t earlier_bytes = run.record_bytes;
    run = LOCKSTEP_TRY(run_through(stop));
    run.record_bytes += earlier_bytes;
    if (run.activation || run.end.index == plan.journal_end.index) break;
  }
  return run;
}

/// Returns the newest snapshot after the start of `plan` that holds a state which the hash log records.
Result<std::optional<ReplayStart>> LocalReplica::find_snapshot_after_mismatch(const ReplayPlan& plan) {
  const auto indexes = LOCKSTEP_TRY(list_snapshots(env_.disk(), config_.data));
  for (const std::uint64_t index : indexes) {
    if (index <= plan.start.position.index || index > plan.commit_index) continue;

    const std::string path = config_.data + "/" + snapshot_name(index);
    auto saved = start_from_snapshot(env_.disk(), path);
    const auto recorded = LOCKSTEP_TRY(hash_log_->find(index));
    if (!saved || !recorded || saved->genesis != genesis_) continue;
    if (checkpoint_of(*recorded) == checkpoint_of(saved->snapshot->header()) && verify_snapshot(env_.disk(), path))
      return std::move(*saved);
  }
  return std::nullopt;
}

/// Handles a replay that differs from the hash log. Moves the plan to a later snapshot, or else fences the member.
Result<void> LocalReplica::handle_mismatch(ReplayPlan& plan, const Error& difference) {
  if (auto saved = LOCKSTEP_TRY(find_snapshot_after_mismatch(plan))) {
    // An operator may have chosen a state that precedes a confirmed skip.
    const auto explains = [&](const Skip& skip) {
      const bool is_overruled = identity_.confirmed_break.last_batch > skip.history_break.last_batch;
      return is_overruled && fence_ && skip.history_break.covers(fence_->batch);
    };
    if (std::ranges::any_of(skips_.all, explains)) {
      log(LogLevel::info, "node", "{}: a skip changes the replay, so the node starts from {}", config_.data,
          saved->snapshot->path());
    } else {
      uses_later_snapshot_ = true;
      log(LogLevel::error, "node",
          "{0}: the replay differs from this node's own hash log: {1}. Starting from {2} instead, which has the state "
          "that the node had. A crash could change later results, so find the cause with `{3} verify --matrix "
          "--data {0}`, and upgrade to its fix",
          config_.data, difference.message, saved->snapshot->path(), program_invocation_name);
    }

    fence_.reset();
    plan.start.snapshot.emplace(std::move(*saved->snapshot));
    plan.start.position = saved->position;
    plan.needs_snapshot = true;
    plan.is_saved = false;
  } else if (env_.is_member()) {
    log(LogLevel::error, "cluster", "{}: {}", config_.data, difference.message);
    // The corruption explains the difference, and no client has seen it.
    if (memory_faults_.suspect_type && memory_faults_.host_faults == 0 && !has_served_other_results_)
      fence_->next = cluster::Fence::Next::fetch;
    LOCKSTEP_TRY(cluster::store_fence(env_.disk(), config_.data, *fence_, difference.message));
  } else {
    judge_corruption();
    return fail(
        ErrorCode::diverged,
        fmt::format(
            "{0}: the replay differs from this node's own hash log: {1}. If the node's environment has changed, "
            "restore that. Otherwise run: {2} recover unfence --data {0}",
            config_.data, difference.message, program_invocation_name));
  }

  return {};
}

void LocalReplica::release_state() {
  // These two read crash_markers_, which restore() replaces.
  watchdog_.reset();
  data_limit_.reset();
  checkpoints_.reset();
  hash_log_.reset();
  recorders_.clear();
  execution_.reset();
}

/// Starts a member that is fenced or waits for a verdict. It replays and executes nothing, but loads its recorded state
/// hashes so that they can still be queried.
Result<void> LocalReplica::open_without_state(const JournalPosition& end, const Execution::Options& options) {
  LOCKSTEP_TRY(Execution::require_capacity(env_.application, genesis_, options));
  execution_ = std::make_unique<Execution>(env_.application, genesis_, options);
  LOCKSTEP_TRY(open_hash_log(end.index));

  const auto recorded = LOCKSTEP_TRY(read_hash_log(env_.disk(), config_.data));
  // A comparison with peers would take a gap, or the hash of an earlier stop, for a difference.
  std::uint64_t resumed_index = 0;
  for (const HashEntry& entry : recorded.entries)
    if (entry.kind == HashKind::resumed) resumed_index = entry.index;
  for (const HashEntry& entry : recorded.entries) {
    const bool is_earlier_stop = entry.kind == HashKind::closing && entry.index != recorded.entries.back().index;
    if (entry.index >= resumed_index && !is_earlier_stop) checkpoints_->remember(checkpoint_of(entry));
  }
  note_recorded(recorded);

  if (!fence_) {
    log_wait();
    return {};
  }

  judge_corruption();
  if (fence_->next == cluster::Fence::Next::fetch)
    log(LogLevel::warning, "cluster",
        "{}: this member is fenced until it has the leader's state; if no member serves, run `lockstep recover unfence "
        "--admin ADDRESSES`",
        config_.data);
  else if (fence_->next == cluster::Fence::Next::propose)
    log(LogLevel::warning, "cluster", "{}: this member resumes once a majority has committed the break", config_.data);
  else
    log(LogLevel::error, "cluster", "{}: fenced: this member {}. It stores the log and votes but does not execute; {}",
        config_.data, fence_->text(), cluster::unfence_advice);
  return {};
}

Result<void> LocalReplica::order_unfence(cluster::Fence::Next next, const HistoryBreak& confirmed,
                                         const OperatorName& ordered_by) {
  using Next = cluster::Fence::Next;
  if (!fence_) return fail(ErrorCode::incomplete, "the member is no longer fenced; run the command again");

  // The replicator changes the stored fence too.
  bool is_new = false;
  LOCKSTEP_TRY(cluster::change_fence(env_.reactor().blocking_disk(), config_.data, [&](cluster::Fence& fence) {
    is_new = fence.next != next && (fence.next == Next::wait || fence.next == Next::fetch);
    if (!is_new) return;
    fence.next = next;
    fence.confirmed_break = confirmed;
    fence.ordered_by = ordered_by;
  }));
  if (is_new) has_unfence_order_.store(true, std::memory_order_relaxed);
  return {};
}

void LocalReplica::make_snapshots(const ReplayPlan& plan, std::int64_t replay_ns) {
  SnapshotAgent::Options options;
  options.directory = config_.data;
  options.cluster_id = identity_.cluster_id;
  options.genesis = encode(genesis_);
  options.manifest = env_.application.schema();
  options.shards = genesis_.shards;

  options.triggers.every_bytes = config_.snapshot_every_bytes;
  // The time of a simulated node says nothing about the cost of a replay.
  if (!config_.is_simulated)
    options.triggers.every_replay_ns = std::uint64_t{config_.snapshot_every_replay_ms} * 1'000'000;
  options.triggers.batch_overhead_bytes = config_.durability == Durability::none ? sizeof(GroupItem) : disk_block_bytes;
  options.triggers.keeps_log_entries = env_.is_member();

  options.history = history_settings(config_);
  options.newest_index = plan.needs_snapshot || plan.is_saved ? identity_.snapshot_index : plan.start.position.index;
  if (plan.is_saved) {
    const SnapshotReader& saved = *plan.start.snapshot;
    options.saved = WrittenSnapshot{checkpoint_of(saved.header()), saved.digest(), saved.header().total_bytes};
  }
  if (plan.start.snapshot) options.start_bytes = plan.start.snapshot->header().total_bytes;
  options.replayed_bytes = replayed_.record_bytes;
  options.replayed_ns = replayed_.record_bytes == 0 ? 0 : static_cast<std::uint64_t>(replay_ns);
  options.segment_bytes = config_.segment_bytes;
  options.needs_rehash = !memory_faults_.untracked_types.empty();

  snapshots_ = std::make_unique<SnapshotAgent>(env_.reactor().blocking_disk(), *execution_, std::move(options));
}

void LocalReplica::enable_hash_log_pruning() {
  Disk& disk = env_.reactor().blocking_disk();
  const auto enabled = hash_log_->enable_pruning(disk, [this, &disk] {
    const auto reader = JournalReader::open(disk, config_.data, 0);
    return reader ? reader->position().index : 0;
  });
  if (!enabled) log(LogLevel::warning, "node", "the hash log will not be pruned: {}", enabled.error().message);
}

Agent& LocalReplica::start_monitoring() {
  for (std::uint32_t i = 0; i < execution_->executors(); ++i) execution_->host(i).start_serving();
  slow_handlers_.start_serving();
  if (data_limit_) data_limit_->end_startup();
  batch_timer_ = std::make_unique<BatchTimer>(execution_->pool());
  return *batch_timer_;
}

/// Opens the file for the actors' log output. Call after replay, or replayed handlers would log their lines again.
Result<void> LocalReplica::open_actor_log() {
  if (config_.actor_log.empty()) return {};
  actor_log_ =
      LOCKSTEP_TRY(ActorLog::open(config_.actor_log, env_.layout.executors(), RecordLogOptions::WhenFull::drop,
                                  env_.reactor().backend() == "io_uring" ? RecordLogOptions::Writer::automatic
                                                                         : RecordLogOptions::Writer::blocking));
  for (std::uint32_t i = 0; i < env_.layout.executors(); ++i) execution_->log_to(i, &actor_log_->sink(i));
  return {};
}

/// Runs every executor up to the commit index, because at shutdown their threads may have stopped at different points.
void LocalReplica::finish_committed_batches() {
  BatchPool& pool = execution_->pool();
  checkpoints_->set_listener({});
  // Abandon any snapshot in progress, so that the executors do not wait for the snapshot thread, which has stopped.
  execution_->snapshots()->abandoned.store(true, std::memory_order_relaxed);
  for (int work = 1; work != 0;) {
    work = checkpoints_->do_work({});
    if (pool.executed_by_all() == pool.committed().read()) return;
    for (std::uint32_t i = 0; i < config_.perimeters; ++i) execution_->discard_replies(i);
    for (std::uint32_t i = 0; i < execution_->executors(); ++i) work += execution_->agent(i).do_work({});
  }
}

Result<void> LocalReplica::record_final_hashes(std::uint64_t durable_index, bool has_diverged) {
  if (!has_state()) return {};
  finish_committed_batches();
  if (checkpoints_->log_failed()) return {};

  BatchPool& pool = execution_->pool();
  const std::uint64_t last = pool.committed().read();
  if (pool.executed_by_all() == last && pool.header(last).index == last && last != hash_log_->last_index()) {
    const Checkpoint end = execution_->end(pool.header(last));
    HashEntry entry = hash_entry(end, HashKind::closing, durable_index >= last);
    // No peer has a hash of this batch, so `recover unfence` will doubt the replies since the last checkpoint.
    if (has_diverged && checkpoints_->is_served(last)) entry.flags |= hash_entry_served;
    LOCKSTEP_TRY(hash_log_->append(entry));
  }
  return hash_log_->sync();
}

Result<void> LocalReplica::save_state(const Checkpoint& hashes) {
  const SnapshotHeader header = snapshot_header_of(hashes, identity_.cluster_id, encode(genesis_));
  return save_shards(env_.disk(), config_.data, execution_->all_executors(), header, env_.application);
}

/// Returns the hashes after the last committed batch, if that batch is executed and durable.
std::optional<Checkpoint> LocalReplica::final_state(std::uint64_t durable_index) {
  BatchPool& pool = execution_->pool();
  const std::uint64_t last = pool.committed().read();
  if (last == 0 || last > durable_index || pool.executed_by_all() != last) return std::nullopt;
  if (last == replayed_.end.index) return replayed_.final_state;
  if (pool.header(last).index != last) return std::nullopt;
  return execution_->end(pool.header(last));
}

Result<LocalReplica::SavedFile> LocalReplica::save_to(const std::string& directory) {
  execution_->scan_memory();
  const std::string_view suffix = execution_->corruption().is_raised() ? corrupt_copy_suffix : "";

  // The files are gone, so no replay will ever compare these hashes.
  for (const ActorType& type : env_.application.actors()) execution_->rehash(type.id);
  const std::optional<Checkpoint> hashes = final_state(UINT64_MAX);
  if (!hashes) return fail(ErrorCode::incomplete, "the node has not executed a batch");

  Disk& disk = env_.reactor().blocking_disk();
  LOCKSTEP_TRY(disk.make_directory(directory));
  if (require_journal(disk, directory))
    return fail(ErrorCode::usage, directory + " is a data directory; choose another directory");

  const SnapshotHeader header = snapshot_header_of(*hashes, identity_.cluster_id, encode(genesis_));
  LOCKSTEP_TRY(save_shards(disk, directory, execution_->all_executors(), header, env_.application, suffix));

  const std::string name = snapshot_name(hashes->batch) + std::string(suffix);
  const SnapshotReader snapshot = LOCKSTEP_TRY(SnapshotReader::open(disk, directory + "/" + name));
  const std::uint64_t last_batch = LOCKSTEP_TRY(save_later_batches(disk, directory, snapshot));
  return SavedFile{hashes->batch, name, last_batch};
}

/// A follower learns of a commit after the client does, so these batches may have been acknowledged.
Result<std::uint64_t> LocalReplica::save_later_batches(Disk& disk, const std::string& directory,
                                                       const SnapshotReader& snapshot) {
  const SnapshotHeader& start = snapshot.header();
  const BatchPool& pool = execution_->pool();
  const std::uint64_t own_schema_id = xxh3_64(snapshot.manifest());

  JournalBuilder journal(disk, directory, identity_, position_of(start));
  for (std::uint64_t index = start.index + 1; index <= pool.sealed(); ++index) {
    const BatchView batch = pool.view(index);
    const bool is_of_this_release = is_quiet(batch) || batch.header->schema_id == own_schema_id;
    LOCKSTEP_TRY(journal.add(batch, is_of_this_release ? snapshot.manifest() : std::span<const std::byte>()));
  }

  LOCKSTEP_TRY(journal.finish(&snapshot));
  return journal.position().index;
}

bool LocalReplica::has_room_for_copy() {
  return snapshots_ == nullptr || snapshots_->metrics().available_bytes.value() >= state_bytes();
}

Result<void> LocalReplica::keep_corrupt_copy() {
  if (is_copy_kept_ || execution_->pool().committed().read() == replayed_.end.index) return {};

  // A compaction may hold its batch. That batch's hashes are wrong, so they must not reach the hash log.
  checkpoints_->defer_writes(true);
  execution_->corruption().expose();
  finish_committed_batches();

  for (const ActorType& type : env_.application.actors()) execution_->rehash(type.id);
  const std::optional<Checkpoint> hashes = final_state(UINT64_MAX);
  if (!hashes) return fail(ErrorCode::incomplete, "the executors have stopped within a batch");

  const SnapshotHeader header = snapshot_header_of(*hashes, identity_.cluster_id, encode(genesis_));
  const auto saved = save_shards(env_.disk(), config_.data, execution_->all_executors(), header, env_.application,
                                 corrupt_copy_suffix);
  has_copy_failed_.store(!saved, std::memory_order_relaxed);
  LOCKSTEP_TRY(saved);
  is_copy_kept_ = true;

  const std::string path = fmt::format("{}/{}{}", config_.data, snapshot_name(hashes->batch), corrupt_copy_suffix);
  if (hash_log_->last_index() == hashes->batch)
    kept_copy_ = path;
  else
    log(LogLevel::error, "node", "{} keeps the corrupt state, because no recorded hash can check its replay", path);
  return {};
}

Result<void> LocalReplica::keep_final_objects() {
  if (execution_->rebuild_difference() != nullptr) return {};
  if (std::ranges::any_of(recent_skips(), &Skip::is_of_saves))
    return fail(ErrorCode::incomplete, "a save has crashed this build");
  const auto hashes = final_state(UINT64_MAX);
  return hashes ? keep_objects(env_.disk(), config_.data, *execution_, *hashes) : Result<void>();
}

Result<void> LocalReplica::save_final_snapshot(std::uint64_t durable_index) {
  const auto hashes = final_state(durable_index);
  if (!hashes) return {};
  const std::uint64_t last = hashes->batch;
  const auto saved = LOCKSTEP_TRY(list_snapshots(env_.disk(), config_.data));
  if (std::ranges::contains(saved, last)) return {};
  LOCKSTEP_TRY(save_state(*hashes));

  // No start would choose an earlier snapshot that the hard state does not list, so such files must not accumulate.
  const HardState state = LOCKSTEP_TRY(load_hard_state(env_.disk(), config_.data));
  for (const std::uint64_t index : saved)
    if (index > state.snapshot_index && index < last && state.activation_index <= state.snapshot_index)
      LOCKSTEP_TRY(env_.disk().remove(config_.data + "/" + snapshot_name(index)));
  if (!env_.application.has_hosted_objects()) return {};
  return remove_kept_objects(env_.disk(), config_.data, state.snapshot_index + 1, last);
}

void LocalReplica::remove_unused_snapshots() {
  const std::uint64_t last = replayed_.end.index;
  if (is_log_only() || execution_->snapshots()->needed.load(std::memory_order_relaxed) > last) return;
  for (const std::uint64_t index : list_snapshots(env_.disk(), config_.data).value_or(std::vector<std::uint64_t>())) {
    if (index <= std::max(identity_.snapshot_index, start_index_) || index > last) continue;
    if (const auto removed = env_.disk().remove(config_.data + "/" + snapshot_name(index)); !removed)
      log(LogLevel::warning, "snapshot", "cannot remove old snapshots: {}", removed.error().message);
  }
}

}  // namespace lockstep
