// SPDX-License-Identifier: Apache-2.0
#include "server/commit_log.hpp"

#include <fmt/format.h>

#include <optional>

#include "runtime/cluster/log_entry.hpp"
#include "runtime/io/network_split.hpp"
#include "runtime/sequencer/standalone_clock.hpp"
#include "runtime/storage/journal_agent.hpp"
#include "server/boot_record.hpp"

namespace lockstep {
namespace {

/// Returns the maximum number of sessions. Each session takes memory in every shard, so a node with a low connection
/// limit allows fewer than genesis.max_sessions.
std::uint32_t session_limit(const NodeConfig& config, const Genesis& genesis) {
  return std::min(genesis.max_sessions, std::max(16'384U, 4 * config.max_connections));
}

std::unique_ptr<Sequencer> make_sequencer(const NodeEnvironment& env, StateMachine& state, BatchPool& pool,
                                          const JournalPosition& after, SnapshotControl* snapshots) {
  const Sequencer::Options options{.seal_depth = env.config.seal_depth,
                                   .spare_slabs = env.is_member() ? env.config.batch_slabs / 4 : 0,
                                   .schema_id = env.application.schema_id(),
                                   .session_expiry_ns = std::int64_t{state.genesis().session_expiry_ms} * 1'000'000,
                                   .session_limit = session_limit(env.config, state.genesis()),
                                   .snapshots = snapshots,
                                   .checkpoint_interval = state.genesis().checkpoint_interval,
                                   .hash_secret = state.genesis().hash_secret};
  auto sequencer = std::make_unique<Sequencer>(pool, after, options);
  Execution& execution = state.execution();
  for (const auto& [session, last_activity_ns] : execution.sessions())
    sequencer->add_session(session, last_activity_ns);
  for (std::uint32_t i = 0; i < execution.executors(); ++i) sequencer->add_due(execution.due(i));
  sequencer->send_reads_to(execution.reads());
  return sequencer;
}

Result<std::unique_ptr<JournalWriter>> open_writer(const NodeEnvironment& env, Recovered journal) {
  JournalOptions options;
  options.segment_bytes = env.config.segment_bytes;
  options.max_inflight = env.config.journal_inflight;
  options.max_batch_bytes = env.config.max_batch_bytes;
  options.max_record_bytes = env.config.max_frame_bytes;
  options.synced_writes = env.config.durability != Durability::write;
  options.pack = env.config.journal_pack;
  return JournalWriter::open(env.disk(), std::move(journal), options, env.application.schema());
}

/// At startup, loads the uncommitted entries from the journal into the batch pool. If the pool is full, the no-op
/// entries that new leaders append go to `barriers` instead.
Result<void> load_uncommitted(const NodeEnvironment& env, std::uint64_t commit_index, BatchPool& pool,
                              Sequencer& sequencer, cluster::BarrierQueue& barriers) {
  auto reader = LOCKSTEP_TRY(JournalReader::open(env.disk(), env.config.data, commit_index + 1));
  for (;;) {
    const auto batch = LOCKSTEP_TRY(reader.next());
    if (!batch) return {};
    const std::uint64_t index = batch->header->index;
    if (!pool.can_open(index) && barriers.push(*batch)) continue;
    if (!pool.can_open(index) || batch->payload.size() > pool.max_batch_bytes())
      return fail(
          ErrorCode::usage,
          fmt::format("{}: uncommitted batch {} does not fit in the batch pool; raise slabs or max_bytes in [batches]",
                      env.config.data, index));
    sequencer.follow(*batch);
    pool.written().publish(index);
  }
}

class LocalLog final : public CommitLog {
 public:
  /// If `journal` is null, the log is read-only and agents() is empty.
  LocalLog(const NodeEnvironment& env, StateMachine& state, std::unique_ptr<JournalWriter> journal)
      : CommitLog(env),
        boot_record_(env.disk(), env.config.data, env.clock),
        clock_agent_(clock(), state.replay_end().time_ns, boot_record_.expected_time_ns()),
        pool_(state.execution().pool()),
        sequencer_(make_sequencer(env, state, pool_, state.replay_end(), state.execution().snapshots())),
        writer_(std::move(journal)) {
    boot_record_.save(clock().real_ns());
    if (writer_ == nullptr) return;
    agent_.emplace(*writer_, pool_, env.config.durability, state.execution().snapshots());
    if (state.replay_end().index == 0) sequencer_->append_genesis(encode(state.genesis()), clock().real_ns());
  }
  ~LocalLog() override { boot_record_.save(clock().real_ns()); }

  Sequencer& sequencer() override { return *sequencer_; }
  std::vector<Agent*> agents() override {
    if (!agent_) return {};
    return {sequencer_.get(), &*agent_, &clock_agent_};
  }
  JournalWriter* writer() override { return writer_.get(); }
  std::uint64_t sealed_index() const override { return pool_.sealed(); }
  const LatencyHistogram* sync_latency() const override { return writer_ ? &writer_->sync_latency() : nullptr; }
  bool lacks_space() const override { return agent_ && agent_->lacks_space(); }
  bool failed() const override { return agent_ && agent_->failed(); }
  const Error& failure() const override { return agent_->failure(); }
  void begin_drain() override { sequencer_->stop_timers(); }
  bool is_drained() const override {
    const std::uint64_t sealed = pool_.sealed();
    return pool_.executed_by_all() == sealed && pool_.written().read() == sealed;
  }

 private:
  BootRecord boot_record_;
  StandaloneClock clock_agent_;
  BatchPool& pool_;
  std::unique_ptr<Sequencer> sequencer_;
  std::unique_ptr<JournalWriter> writer_;
  std::optional<JournalAgent> agent_;
};

class ReplicatedLog final : public CommitLog {
 public:
  ReplicatedLog(const NodeEnvironment& env, std::unique_ptr<cluster::ClusterServices> services)
      : CommitLog(env), member_(std::move(services)) {}
  Result<void> join(const NodeEnvironment& env, StateMachine& state, Recovered journal, bool is_log_only);

  Sequencer& sequencer() override { return *sequencer_; }
  std::vector<Agent*> agents() override { return {sequencer_.get(), &replicator()}; }
  JournalWriter* writer() override { return writer_.get(); }
  cluster::ClusterServices* member() const override { return member_.get(); }
  io::Network* shared_network() override { return split_ ? &split_->first() : nullptr; }
  std::uint64_t sealed_index() const override { return pool_->sealed(); }
  const LatencyHistogram* sync_latency() const override { return &writer_->sync_latency(); }
  bool lacks_space() const override { return replicator().lacks_space(); }
  bool failed() const override { return replicator().failed(); }
  const Error& failure() const override { return replicator().failure(); }
  void begin_drain() override { replicator().transfer_leadership(); }
  /// A member that shuts down waits only for the leadership transfer, because its pending batches may never commit.
  bool is_drained() const override { return !replicator().is_transferring_leadership(); }

 private:
  cluster::Replicator& replicator() const { return *member_->replicator(); }

  std::optional<BatchPool> log_only_pool_;
  BatchPool* pool_ = nullptr;
  std::unique_ptr<Sequencer> sequencer_;
  std::optional<io::NetworkSplit> split_;
  std::unique_ptr<cluster::ClusterServices> member_;
  std::unique_ptr<JournalWriter> writer_;  // Destroyed first: in-flight writes use the batch pool's buffers.
};

Result<void> ReplicatedLog::join(const NodeEnvironment& env, StateMachine& state, Recovered journal, bool is_log_only) {
  const NodeConfig& config = env.config;
  JournalPosition committed = state.replay_end();
  pool_ = &state.execution().pool();
  // A member that only stores the log needs its own batch pool. The executors' pool would fill up, because no executor
  // would ever release a batch.
  if (is_log_only) {
    const auto reader = LOCKSTEP_TRY(JournalReader::open(env.disk(), config.data, member_->stored().commit_index + 1));
    committed = reader.position();
    pool_ = &log_only_pool_.emplace(BatchPool::Options{.slabs = config.batch_slabs,
                                                       .max_batch_bytes = config.max_batch_bytes,
                                                       .executors = 1,
                                                       .last_index = committed.index});
  }
  SnapshotControl* const snapshots = is_log_only ? nullptr : state.execution().snapshots();
  sequencer_ = make_sequencer(env, state, *pool_, committed, snapshots);
  writer_ = LOCKSTEP_TRY(open_writer(env, std::move(journal)));

  const bool is_bootstrapping = member_->is_bootstrapping();
  if (is_bootstrapping) {
    sequencer_->append_genesis(encode(state.genesis()), 0);
    const bool sealed = sequencer_->seal_control(RecordKind::membership, cluster::encode(member_->initial_members()));
    if (!sealed)
      return fail(ErrorCode::usage, "the first batch does not fit in the batch pool; raise max_bytes in [batches]");
  }
  sequencer_->set_sequencing(false);
  if (!is_bootstrapping) LOCKSTEP_TRY(load_uncommitted(env, committed.index, *pool_, *sequencer_, member_->barriers()));

  const cluster::ProgressOptions progress{.election_ms = config.election_ms,
                                          .messages = [&state] { return state.activity().messages; },
                                          .local_work = [&state] { return state.activity().local_work; },
                                          .local_work_ms = std::uint64_t{config.query_timeout_ms} * 5 / 4};
  io::Network* peers = env.reactor().peers();
  if (peers == nullptr) peers = &split_.emplace(env.reactor().network()).second();
  LOCKSTEP_TRY(member_->join(config, {.network = *peers,
                                      .disk = env.disk(),
                                      .writer = *writer_,
                                      .pool = *pool_,
                                      .sequencer = *sequencer_,
                                      .clock = clock(),
                                      .snapshots = snapshots,
                                      .hello = peer_hello(env.application, state.genesis()),
                                      .committed = committed,
                                      .is_log_only = is_log_only,
                                      .skips = state.skips(),
                                      .crashes = state.crash_history(),
                                      .progress = progress}));
  if (!is_log_only)
    state.checkpoints().set_listener(
        [this](const Checkpoint& checkpoint) { replicator().take_checkpoint(checkpoint); });
  return {};
}

}  // namespace

CommitLog::CommitLog(const NodeEnvironment& env)
    : clock_(env.clock, {.delay_ns = env.config.clock_jump_delay_s * 1'000'000'000,
                         .max_ns = env.config.clock_max_jump_s * 1'000'000'000}) {}

Result<std::unique_ptr<CommitLog>> CommitLog::open(const NodeEnvironment& env, NodeMode mode, StateMachine& state,
                                                   Recovered journal,
                                                   std::unique_ptr<cluster::ClusterServices> member) {
  if (mode == NodeMode::halted) return std::make_unique<LocalLog>(env, state, nullptr);
  if (mode == NodeMode::standalone) {
    auto opened = LOCKSTEP_TRY(open_writer(env, std::move(journal)));
    return std::make_unique<LocalLog>(env, state, std::move(opened));
  }
  auto replicated = std::make_unique<ReplicatedLog>(env, std::move(member));
  LOCKSTEP_TRY(replicated->join(env, state, std::move(journal), mode == NodeMode::log_only));
  return replicated;
}

}  // namespace lockstep
