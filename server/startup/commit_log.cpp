// SPDX-License-Identifier: Apache-2.0
#include "server/startup/commit_log.hpp"

#include <fmt/format.h>

#include <optional>

#include "base/log.hpp"
#include "cluster/log_entry.hpp"

namespace lockstep {
namespace {

/// Returns the maximum number of sessions. Each session takes memory in every shard, so a node with a low connection
/// limit allows fewer than genesis.max_sessions.
std::uint32_t session_limit(const NodeConfig& config, const Genesis& genesis) {
  return std::min(genesis.max_sessions, std::max(16'384U, 4 * config.max_connections));
}

std::unique_ptr<Sequencer> make_sequencer(const NodeEnvironment& env, LocalReplica& replica, BatchPool& pool,
                                          const JournalPosition& after, SnapshotControl* snapshots) {
  // `upgrade --data` has only the new code, so it cannot save the objects itself.
  const std::vector<std::uint32_t>& untracked_types = replica.memory_faults().untracked_types;
  const bool saves_at_stop = (env.application.has_hosted_objects() || !untracked_types.empty()) &&
                             env.config.snapshot_on_shutdown && !env.is_member() && !replica.is_log_only();

  const Sequencer::Options options{.seal_depth = env.config.seal_depth,
                                   .spare_buffers = env.is_member() ? env.config.batch_buffers / 4 : 0,
                                   .schema_id = env.application.schema_id(),
                                   .session_expiry_ns = std::int64_t{replica.genesis().session_expiry_ms} * 1'000'000,
                                   .session_limit = session_limit(env.config, replica.genesis()),
                                   .snapshots = snapshots,
                                   .checkpoint_interval = replica.genesis().checkpoint_interval,
                                   .hash_secret = replica.genesis().hash_secret,
                                   .idle_checkpoint_ns = std::int64_t{env.config.idle_checkpoint_ms} * 1'000'000,
                                   .starts_at_checkpoint = replica.checkpoints().find(after.index).has_value(),
                                   .max_key_wait_ns = max_key_wait_ns(replica.genesis()),
                                   .saves_at_stop = saves_at_stop,
                                   .rehashed_types = untracked_types};

  auto sequencer = std::make_unique<Sequencer>(pool, after, options);
  Execution& execution = replica.execution();
  for (const auto& [number, session] : execution.sessions())
    sequencer->add_session(number, session.last_activity_ns, session.expiry_ms,
                           {session.secret, session.route, session.principal});
  for (std::uint32_t i = 0; i < execution.executors(); ++i) sequencer->add_due(execution.due(i));
  return sequencer;
}

Result<std::unique_ptr<JournalWriter>> open_writer(const NodeEnvironment& env, Recovered journal) {
  JournalOptions options;
  options.segment_bytes = env.config.segment_bytes;
  options.max_batch_bytes = env.config.max_batch_bytes;
  options.max_record_bytes = env.config.max_frame_bytes;
  options.synced_writes = true;
  options.durability = env.config.durability;
  options.pack = env.config.journal_pack;
  return JournalWriter::open(env.reactor().disk(), std::move(journal), options, env.application.schema());
}

/// At startup, loads the uncommitted entries from the journal into the batch pool. If the pool is full, the no-op
/// entries that new leaders append go to `no_ops` instead.
Result<void> load_uncommitted(const NodeEnvironment& env, std::uint64_t commit_index, BatchPool& pool,
                              Sequencer& sequencer, cluster::NoOpQueue& no_ops) {
  auto reader = LOCKSTEP_TRY(JournalReader::open(env.disk(), env.config.data, commit_index + 1));
  for (;;) {
    const auto batch = LOCKSTEP_TRY(reader.next());
    if (!batch) return {};
    const std::uint64_t index = batch->header->index;
    if (!pool.can_open(index) && no_ops.push(*batch)) continue;
    if (!pool.can_open(index) || batch->payload.size() > pool.max_batch_bytes())
      return fail(
          ErrorCode::usage,
          fmt::format(
              "{}: uncommitted batch {} does not fit in the batch pool; raise buffers or max_bytes in [batches]",
              env.config.data, index));
    sequencer.follow(*batch);
    pool.publish_durable(index);
  }
}

}  // namespace

Result<void> CommitLog::join(const NodeEnvironment& env, LocalReplica& replica, Recovered journal) {
  const bool is_log_only = replica.is_log_only();
  const NodeConfig& config = env.config;
  JournalPosition committed = replica.replay_end();
  pool_ = &replica.execution().pool();
  const auto has_held_stream = [](const ActorType& type) {
    return std::ranges::any_of(type.streams, &StreamType::is_held);
  };
  if (config.durability != Durability::fsync && std::ranges::any_of(env.application.actors(), has_held_stream))
    pool_->synced().store(env.is_member() ? 0 : committed.index, std::memory_order_relaxed);

  // A member that only stores the log needs its own batch pool. The executors' pool would fill up, because no executor
  // would ever release a batch.
  if (is_log_only) {
    const auto reader = LOCKSTEP_TRY(JournalReader::open(env.disk(), config.data, member_->stored().commit_index + 1));
    committed = reader.position();
    pool_ = &log_only_pool_.emplace(BatchPool::Options{.buffers = config.batch_buffers,
                                                       .max_batch_bytes = config.max_batch_bytes,
                                                       .executors = 1,
                                                       .last_index = committed.index});
  }

  SnapshotControl* const snapshots = is_log_only ? nullptr : replica.execution().snapshots();
  sequencer_ = make_sequencer(env, replica, *pool_, committed, snapshots);

  const cluster::MembershipHistory history(member_->stored().state);
  const consensus::Membership& members =
      history.newest() != nullptr ? history.newest()->membership : member_->initial_members();
  if (consensus::voter_count(members) == 1 && consensus::is_voter(members, member_->self()))
    clock_.start_from_wall(journal.position.time_ns, journal.hard_state.value().boot_clock);

  const bool has_uncommitted = committed.index < journal.position.index;
  writer_ = LOCKSTEP_TRY(open_writer(env, std::move(journal)));
  directory_.emplace(env.reactor().blocking_disk(), config.data, writer_->maintenance().marks());
  replica.crash_file().watch_files([this] { return directory_->check(); });

  writer_->use_batch_memory(pool_->memory());
  const int error = is_log_only ? ENOTSUP : env.reactor().disk().register_buffer(pool_->memory());
  has_registered_buffers_ = error == 0;
  if (error == ENOMEM)
    log(LogLevel::info, "io", "the batch buffers are not registered with io_uring; that needs {} KiB more in ulimit -l",
        pool_->memory().size() >> 10);

  const bool is_bootstrapping = member_->is_bootstrapping();
  if (is_bootstrapping) {
    // The initial members of a cluster each create batch 1, so it cannot have the time of one of them.
    sequencer_->append_genesis(encode(replica.genesis()), env.is_member() ? 0 : clock_.real_ns());
    const bool sealed = sequencer_->seal_control(RecordKind::membership, cluster::encode(member_->initial_members()));
    if (!sealed)
      return fail(ErrorCode::usage, "the first batch does not fit in the batch pool; raise max_bytes in [batches]");
  }
  sequencer_->set_sequencing(false);
  if (has_uncommitted) LOCKSTEP_TRY(load_uncommitted(env, committed.index, *pool_, *sequencer_, member_->no_ops()));

  const cluster::ProgressOptions progress{.election_ms = config.election_ms,
                                          .messages = [&replica] { return replica.activity().messages; },
                                          .local_work = [&replica] { return replica.activity().local_work; },
                                          .local_work_ms = std::uint64_t{config.query_timeout_ms} * 5 / 4,
                                          .is_memory_full = [&replica] { return replica.memory().is_full(); },
                                          .user_reply_kib = [&replica] { return replica.user_reply_kib(); },
                                          .had_memory_fault = replica.memory_faults().host_faults != 0};

  const cluster::DivergenceMonitor::Options divergence{
      .fence = replica.fence(),
      .last_served = replica.last_served(),
      .last_recorded = replica.last_recorded(),
      .find_own = [&replica](std::uint64_t batch) { return replica.checkpoints().find(batch); },
      .election_ms = config.election_ms,
      .find_local = [&replica]() -> std::optional<cluster::LocalDivergence> {
        const RebuildDifference* const found = replica.execution().rebuild_difference();
        if (found == nullptr) return std::nullopt;
        return cluster::LocalDivergence{replica.fence_for(*found), found->text};
      }};

  const cluster::CorruptionResponse::Options corruption{
      .alarm = &replica.execution().corruption(),
      .has_earlier_fault = replica.memory_faults().host_faults != 0,
      .election_ms = config.election_ms,
      .has_room_for_copy = [&replica] { return replica.has_room_for_copy(); }};
  const auto are_files_gone = [this, snapshots] {
    if (!directory_->are_files_gone()) return false;
    if (snapshots != nullptr) snapshots->is_forbidden.store(true, std::memory_order_relaxed);
    return true;
  };

  LOCKSTEP_TRY(member_->join(config, {.network = split_.second(),
                                      .disk = env.reactor().blocking_disk(),
                                      .writer = *writer_,
                                      .pool = *pool_,
                                      .sequencer = *sequencer_,
                                      .clock = clock(),
                                      .snapshots = snapshots,
                                      .hello = peer_hello(env.application, replica.genesis()),
                                      .committed = committed,
                                      .is_log_only = is_log_only,
                                      .options = {.verdicts = replica.verdict_options(),
                                                  .bans = &replica.execution().bans(),
                                                  .executed_batch = replica.executed_batch(),
                                                  .progress = progress,
                                                  .divergence = divergence,
                                                  .corruption = corruption,
                                                  .are_files_gone = are_files_gone}}));

  if (env.is_member()) replica.checkpoints().watch(replicator().served());
  if (!is_log_only)
    replica.checkpoints().set_listener(
        [this](const Checkpoint& checkpoint, bool is_served) { replicator().take_checkpoint(checkpoint, is_served); });
  return {};
}

CommitLog::CommitLog(const NodeEnvironment& env, std::unique_ptr<cluster::ClusterServices> member)
    : clock_(env.clock, {.delay_ns = 60'000'000'000, .max_ns = env.config.clock_max_jump_s * 1'000'000'000}),
      split_(env.reactor().network()),
      member_(std::move(member)) {}

Result<std::unique_ptr<CommitLog>> CommitLog::open(const NodeEnvironment& env, LocalReplica& replica, Recovered journal,
                                                   std::unique_ptr<cluster::ClusterServices> member) {
  std::unique_ptr<CommitLog> log(new CommitLog(env, std::move(member)));
  LOCKSTEP_TRY(log->join(env, replica, std::move(journal)));
  return log;
}

cluster::PeerHello peer_hello(const Application& application, const Genesis& genesis) {
  cluster::PeerHello hello;
  hello.application = application.digest();
  hello.schema_id = application.schema_id();
  hello.genesis = settings_digest(genesis);
  hello.frozen_batch = genesis.frozen_batch;
  return hello;
}

}  // namespace lockstep
