// SPDX-License-Identifier: Apache-2.0
#include "runtime/apply/execution.hpp"

#include <fmt/format.h>

#include <algorithm>
#include <string>
#include <utility>

#include "base/host_limits.hpp"
#include "base/text.hpp"
#include "runtime/executor/diagnostics/evidence_recorder.hpp"
#include "runtime/executor/executor.hpp"
#include "runtime/executor/messages/actor_messages.hpp"
#include "runtime/executor/snapshots/snapshot_load.hpp"
#include "runtime/queries/query_server.hpp"

namespace lockstep {

ExecutorAgent::ExecutorAgent(Executor& executor, QueryServer& queries, BatchPool& pool, ActorDirectory* directory,
                             QueryRendezvous* rendezvous)
    : executor_(executor),
      queries_(queries),
      pool_(pool),
      capture_(executor.options().capture),
      directory_(directory),
      rendezvous_(rendezvous),
      index_(executor.options().index),
      executed_(pool.executed(index_).read()) {}

void ExecutorAgent::prepare() {
  executor_.prepare();
}

inline std::int64_t ExecutorAgent::next_scrub_ns() const {
  return queries_.has_stopped() ? INT64_MAX : executor_.scrubber().deadline_ns();
}

std::int64_t ExecutorAgent::deadline_ns() const {
  return std::min(queries_.streams().deadline_ns(), next_scrub_ns());
}

inline bool ExecutorAgent::waits_for_snapshot() const {
  return !executor_.is_in_batch() && capture_ != nullptr && capture_->is_behind();
}

[[gnu::flatten, gnu::no_stack_protector]] int ExecutorAgent::do_work(const Now& now) {
  const std::uint64_t before = executor_.progress();
  int done = 0;
  if (directory_ == nullptr) {
    done = serve(now, /*may_run_global=*/false);
    done += execute(now, UINT64_MAX);
  } else {
    done = share_time(now);
  }
  executor_.router().release_replies();
  is_blocked_.store(has_blocked_output(), std::memory_order_relaxed);
  awaited_batch_.store(executor_.router().awaited_batch(), std::memory_order_relaxed);
  // Any progress counts as work, so that the threads that wait for this executor are woken.
  return done == 0 && executor_.progress() != before ? 1 : done;
}

[[gnu::flatten]] bool ExecutorAgent::may_have_work() const {
  const std::uint64_t awaited = awaited_batch_.load(std::memory_order_relaxed);
  if (awaited != UINT64_MAX && awaited <= pool_.executed_by_all()) return true;
  return pool_.executed(index_).read() != pool_.committed().read() || is_blocked_.load(std::memory_order_relaxed) ||
         has_input() || (rendezvous_ != nullptr && rendezvous_->is_requested());
}

/// Returns true if another thread has asked for any work other than a batch. Thread-safe.
inline bool ExecutorAgent::has_input() const {
  if (queries_.has_input()) return true;
  const EvidenceRecorder* const recorder = executor_.host().recorder();
  if (recorder != nullptr && recorder->is_requested()) return true;
  return capture_ != nullptr && capture_->is_forced();
}

/// Returns true if some work can continue only in a later poll, or after another thread empties a ring.
inline bool ExecutorAgent::has_blocked_output() const {
  if (!executor_.router().is_flushed() || queries_.has_deferred_queries()) return true;
  if (queries_.streams().has_reads() && queries_.streams().has_ready_reads()) return true;
  return capture_ != nullptr && capture_->active();
}

inline int ExecutorAgent::serve(const Now& now, bool may_run_global) {
  if (EvidenceRecorder* const recorder = executor_.host().recorder()) recorder->poll();
  if (now.steady_ns > next_scrub_ns()) executor_.scrubber().step(now.steady_ns);
  const bool has_queries = has_input() || is_blocked_.load(std::memory_order_relaxed);
  const int queries = has_queries ? queries_.serve_queries(may_run_global) : 0;
  return queries + queries_.serve_streams(now.steady_ns);
}

[[gnu::noinline]] int ExecutorAgent::share_time(const Now& now) {
  if (const auto began_ns = std::exchange(turn_began_ns_, std::nullopt))
    directory_->delay_next_turn(*began_ns, now.steady_ns, turn_batch_);
  turn_batch_ = executed_;
  const bool may_run_global = directory_->is_turn_due(now.steady_ns, pool_.sealed());
  if (rendezvous_ != nullptr) return follow_rendezvous(now, may_run_global);
  const int queries = serve(now, may_run_global);
  if (queries != 0 && may_run_global && directory_->is_turn_used()) turn_began_ns_ = now.steady_ns;
  return queries + execute(now, UINT64_MAX);
}

int ExecutorAgent::follow_rendezvous(const Now& now, bool may_run_global) {
  using enum QueryRendezvous::Order::Kind;
  int done = 0;
  if (!is_stopped_ || !rendezvous_->is_stopped(index_)) {
    done += serve(now, /*may_run_global=*/false);
    if (may_run_global && queries_.has_global_query() && rendezvous_->request(index_)) ++done;
  }
  const bool was_stopped = std::exchange(is_stopped_, false);
  if (!was_stopped && !rendezvous_->is_requested()) return done + execute(now, UINT64_MAX);
  const bool is_in_batch = executor_.is_in_batch();
  const QueryRendezvous::Order order = rendezvous_->arrive(index_, executed_ + (is_in_batch ? 1 : 0), !is_in_batch);
  if (order.kind == stop) {
    is_stopped_ = true;
    const std::unique_lock lock(rendezvous_->memory_mutex(), std::try_to_lock);
    return done + (lock ? advance_snapshot(now) : 0);
  }
  if (order.kind == query) {
    const std::lock_guard lock(rendezvous_->memory_mutex());
    done += 1 + queries_.serve_queries();
    rendezvous_->release();
    turn_began_ns_ = now.steady_ns;
  }
  // After its turn, the executor starts a batch even if the next turn is due. Queries therefore cannot starve writes.
  return done + execute(now, order.last_batch);
}

int ExecutorAgent::execute(const Now& now, std::uint64_t last_batch) {
  const std::uint64_t committed = std::min(last_batch, pool_.committed().read());
  // This starts a snapshot if the journal has requested an immediate one. Call it after reading `committed`, so
  // that no batch committed after that request can run before the snapshot starts.
  int done = advance_snapshot(now);
  for (int batches = 0; batches < batches_per_poll && executed_ < committed; ++batches) {
    if (waits_for_snapshot()) [[unlikely]] {
      if (delayed_ != executed_) delayed_batches_.add();
      delayed_ = executed_;
      break;
    }
    if (!executor_.step(pool_.view(executed_ + 1), pool_.snapshot_wanted(executed_ + 1))) {
      return done;  // The executor is waiting for another executor or for queue space.
    }
    ++executed_;
    pool_.publish_executed(index_, executed_);
    executor_.router().release_replies();
    done += 1 + queries_.serve_streams(now.steady_ns);
  }
  return done;
}

namespace {

constexpr std::size_t reply_ring_bytes = 4U << 20;
constexpr std::size_t query_ring_bytes = 1U << 20;
constexpr std::size_t message_ring_bytes = 2U << 20;

/// Startup allocations may use at most 1/memory_share of the memory limit.
constexpr std::uint64_t memory_share = 2;

Placement place_shards(const Application& application, const Execution::Options& options) {
  if (options.executors == 1 || options.expected_loads.empty()) return Placement(options.executors);
  // A program with few actors of a type usually gives them the first valid keys.
  constexpr std::uint64_t likely_keys = 16;
  std::vector<ShortAddress> likely_actors;
  for (const ActorType& type : application.actors()) {
    for (std::uint64_t i = 0; i < likely_keys && type.keys.contains(type.keys.first + i); ++i)
      likely_actors.push_back({type.id, 0, type.keys.first + i});
  }
  return Placement::balanced(options.executors, options.expected_loads, likely_actors);
}

std::string gib(std::uint64_t bytes) {
  return fmt::format("{:.1f} GiB", static_cast<double>(bytes) / static_cast<double>(1ULL << 30U));
}

}  // namespace

Result<std::uint32_t> resolve_executors(const Application& application, std::uint32_t executors) {
  if (!application.has_transactions()) return executors;
  if (executors <= 1) return 1;
  return fail(
      ErrorCode::usage,
      fmt::format("cannot use {} executors: this program has a handler that takes a Transaction, so it runs on one; "
                  "remove --executors and [threads] executors, or set them to 1",
                  executors));
}

std::uint64_t Execution::memory_bytes(const Application& application, const Genesis& genesis, const Options& options) {
  const std::uint64_t executors = options.executors;
  std::uint64_t bytes = options.sparse_buffers ? 0 : std::uint64_t{options.buffers} * options.max_batch_bytes;
  bytes += executors * options.perimeters * (reply_ring_bytes + query_ring_bytes);
  if (application.has_sends()) bytes += executors * (executors - 1) * message_ring_bytes;
  bytes += executors * 2 * genesis.message_bytes;  // Per executor: one encoded message and its copy in the output.
  return bytes;
}

Result<void> Execution::require_capacity(const Application& application, const Genesis& genesis,
                                         const Options& options) {
  LOCKSTEP_TRY(resolve_executors(application, options.executors));
  const std::uint64_t bytes = memory_bytes(application, genesis, options);
  if (bytes > host_limits().memory_bytes / memory_share)
    return fail(
        ErrorCode::usage,
        fmt::format("{} and {} with {} batch buffers of {} bytes need {} of memory, more than half of this host's {}; "
                    "configure fewer executors or perimeters (client I/O threads) in [threads], or fewer or smaller "
                    "buffers in [batches]",
                    pluralize(options.executors, "executor"), pluralize(options.perimeters, "perimeter"),
                    options.buffers, options.max_batch_bytes, gib(bytes), gib(host_limits().memory_bytes)));
  return {};
}

Execution::Execution(const Application& application, const Genesis& genesis, const Options& options)
    : application_(application),
      genesis_(genesis),
      options_(options),
      placement_(place_shards(application, options)),
      pool_({.buffers = options.buffers,
             .max_batch_bytes = options.max_batch_bytes,
             .executors = options.executors,
             .last_index = options.last_index,
             .sparse = options.sparse_buffers}),
      collector_(genesis.shards, options.executors, genesis_digest(genesis)),
      reply_store_(options.executors, options.buffers),
      due_(options.executors) {
  if (options.crash_file != nullptr) options.crash_file->watch(gate_);
  snapshots_.shards.resize(genesis.shards);
  if (application.has_global_queries()) directory_ = std::make_unique<ActorDirectory>(genesis, placement_);
  if (directory_ && options.executors > 1) rendezvous_ = std::make_unique<QueryRendezvous>(options.executors);
  if (options.executors > 1 && application.has_sends())
    message_rings_ = std::make_unique<MessageRings>(options.executors, message_ring_bytes, genesis.message_bytes);
  for (std::uint32_t i = 0; i < options.executors * options.perimeters; ++i) {
    replies_.push_back(std::make_unique<ByteRing>(
        reply_ring_bytes, effect_bytes(genesis.message_bytes) + sizeof(StreamPage) + sizeof(QueryFrame)));
    queries_.push_back(std::make_unique<ByteRing>(query_ring_bytes, options.max_batch_bytes));
  }
  for (std::uint32_t i = 0; i < options.executors; ++i) {
    Executor::Options parts;
    QueryServer::Options query_parts{
        .directory = directory_.get(), .synced = &pool_.synced(), .slice = options.read_slice};
    parts.application = &application_;
    parts.genesis = genesis_;
    parts.index = i;
    parts.placement = &placement_;
    parts.shard_loads = options.shard_loads;
    parts.message_rings = message_rings_.get();
    for (std::uint32_t p = 0; p < options.perimeters; ++p) {
      parts.replies.push_back(&replies(i, p));
      query_parts.queries.push_back(&queries(i, p));
    }
    parts.own_routes = options.own_routes;
    parts.gate = &gate_;
    parts.reply_store = &reply_store_;
    parts.collector = &collector_;
    parts.due = &due_[i];
    parts.monitor = {.skips = options.skips,
                     .unskip = options.unskip,
                     .marker = options.crash_markers != nullptr ? options.crash_markers + i : nullptr,
                     .file = options.crash_file,
                     .query_bans = &query_bans_,
                     .bans = options.perimeters != 0 ? &bans_ : nullptr};
    if (options.capture.quota_bytes != 0) {
      captures_.push_back(std::make_unique<SnapshotCapture>(snapshots_, options.capture));
      parts.capture = captures_.back().get();
    }
    executors_.push_back(std::make_unique<Executor>(parts));
    query_servers_.push_back(std::make_unique<QueryServer>(*executors_.back(), query_parts));
    agents_.push_back(std::make_unique<ExecutorAgent>(*executors_.back(), *query_servers_.back(), pool_,
                                                      query_parts.directory, rendezvous_.get()));
  }
}

Execution::~Execution() = default;

HostHandle Execution::host(std::uint32_t executor) {
  return HostHandle(executors_[executor]->host());
}

const BlockedPrincipals& Execution::blocked() const {
  return executors_[placement_.executor_of(0)]->blocked();
}

std::uint64_t Execution::stuck_calls() const {
  std::uint64_t sum = 0;
  for (const auto& each : executors_) sum += each->host().actors().derived().stuck_handlers().calls();
  return sum;
}

std::uint64_t Execution::stuck_handlers() const {
  std::uint64_t sum = 0;
  for (const auto& each : executors_) sum += each->host().actors().derived().stuck_handlers().size();
  return sum;
}

std::vector<Loss> Execution::losses() const {
  std::vector<Loss> all;
  for (const auto& each : executors_) {
    const std::vector<Loss> own = each->host().lost_messages().list();
    all.append_range(own);
  }
  return merge_losses(all);
}

std::vector<SkippedSend> Execution::skipped_sends() const {
  std::vector<SkippedSend> all;
  for (const auto& each : executors_)
    std::ranges::move(each->host().lost_messages().skipped_sends(), std::back_inserter(all));
  return all;
}

std::uint64_t Execution::lost_messages() const {
  std::uint64_t sum = 0;
  for (const auto& each : executors_) sum += each->host().lost_messages().count();
  return sum;
}

std::uint64_t Execution::queued_upgrades() const {
  std::uint64_t sum = 0;
  for (const auto& each : executors_) sum += each->host().actors().derived().upgrades().size();
  return sum;
}

void Execution::start_memory_checks() {
  for (const auto& each : executors_) each->scrubber().start(corruption_);
}

void Execution::stop_output() {
  gate_.close();
  snapshots_.is_forbidden.store(true, std::memory_order_relaxed);

  const std::lock_guard lock(hold_mutex_);
  is_output_stopped_ = true;
  for (const auto& each : query_servers_) each->hold_queries(true);
}

void Execution::scan_memory() {
  for (const auto& each : executors_) each->scrubber().scan_all();
}

bool Execution::has_corrupt_actor(std::uint32_t type) {
  return std::ranges::any_of(executors_, [&](const auto& each) { return each->scrubber().has_corrupt_actor(type); });
}

void Execution::rehash(std::uint32_t type) {
  for (const auto& each : executors_) each->scrubber().rehash(type);
}

std::uint64_t Execution::corrupt_pages() const {
  std::uint64_t sum = 0;
  for (const auto& each : executors_) sum += each->scrubber().corrupt_pages();
  return sum;
}

void Execution::hold_queries(bool hold) {
  const std::lock_guard lock(hold_mutex_);
  for (const auto& each : query_servers_) each->hold_queries(hold || is_output_stopped_);
}

bool Execution::have_queries_stopped() const {
  return std::ranges::all_of(query_servers_, &QueryServer::has_stopped);
}

void Execution::discard_replies(std::uint32_t perimeter) {
  for (std::uint32_t i = 0; i < options_.executors; ++i) {
    ByteRing& ring = replies(i, perimeter);
    while (!ring.peek().empty()) ring.release();
    ring.flush();
  }
}

Result<void> Execution::restore(SnapshotReader& snapshot) {
  return restore(snapshot, [&] { return load_snapshot(snapshot, executors_, /*take_memory=*/true); });
}

Result<void> Execution::restore(const SnapshotReader& snapshot, const std::function<Result<void>()>& load) {
  if (snapshot.header().shard_count != genesis_.shards || snapshot.header().index != options_.last_index)
    return fail(ErrorCode::incompatible,
                fmt::format("snapshot {} has {} shards and batch index {}; expected {} shards and batch index {}",
                            snapshot.path(), snapshot.header().shard_count, snapshot.header().index, genesis_.shards,
                            options_.last_index));
  LOCKSTEP_TRY(load());
  const Checkpoint restored = end(batch_at(position_of(snapshot.header())));
  if (restored.effects != snapshot.header().effects)
    return fail(ErrorCode::diverged,
                fmt::format("snapshot {}: restored output hash is {}, expected {}", snapshot.path(),
                            restored.effects.hex(), snapshot.header().effects.hex()));
  if (restored.root == snapshot.header().root) return {};
  return fail(ErrorCode::diverged, fmt::format("snapshot {}: restored state hash is {}, expected {}", snapshot.path(),
                                               restored.root.hex(), snapshot.header().root.hex()));
}

std::map<std::uint64_t, SavedSession> Execution::sessions() {
  std::map<std::uint64_t, SavedSession> all;
  executors_[0]->sessions().for_each([&](const SavedSession& session) { all[session.number] = session; });
  return all;
}

Checkpoint Execution::end(const BatchHeader& last) {
  return combine(last, genesis_digest(genesis_), shard_digests());
}

std::vector<ShardDigests> Execution::shard_digests() {
  std::vector<ShardDigests> shards(genesis_.shards);
  for (const auto& executor : executors_) executor->digest_shards(shards);
  return shards;
}

const RebuildDifference* Execution::rebuild_difference() const {
  if (!application_.has_hosted_objects()) return nullptr;
  const RebuildDifference* earliest = nullptr;
  for (const auto& each : executors_) {
    const RebuildDifference* const found = each->host().hosted().difference();
    if (found != nullptr && (earliest == nullptr || found->batch < earliest->batch)) earliest = found;
  }
  return earliest;
}

Result<void> Execution::check_rebuilds(std::uint64_t batch) const {
  const RebuildDifference* const found = rebuild_difference();
  if (found == nullptr || found->batch > batch) return {};
  return fail(ErrorCode::diverged, found->text);
}

void Execution::rebuild_hosted_objects() {
  for (const auto& each : executors_) each->host().hosted().rebuild_all();
}

void Execution::free_hosted_objects() {
  for (const auto& each : executors_) each->host().hosted().free_all();
}

void Execution::load_hosted_objects() {
  for (const auto& each : executors_) each->host().hosted().rebuild_all(HostedObjects::Selection::used);
}

}  // namespace lockstep
