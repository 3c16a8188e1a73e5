// SPDX-License-Identifier: Apache-2.0
#pragma once

/// Owns everything that applies batches to actor state: the executors, their query servers and queues, the batch
/// buffers and the state hash collector. Live operation, recovery and multi-threaded replay differ only in how they
/// supply the batches.
///
/// One thread constructs and destroys it. Each ExecutorAgent is used only by the thread that polls it.

#include <atomic>
#include <cstdint>
#include <functional>
#include <map>
#include <memory>
#include <mutex>
#include <optional>
#include <vector>

#include "base/metrics.hpp"
#include "journal/format/batch.hpp"
#include "journal/format/skip.hpp"
#include "journal/snapshot/snapshot_reader.hpp"
#include "lockstep/application.hpp"
#include "runtime/core/agent.hpp"
#include "runtime/core/batch_pool.hpp"
#include "runtime/core/blocked_principals.hpp"
#include "runtime/core/checkpoint.hpp"
#include "runtime/core/frames.hpp"
#include "runtime/core/genesis.hpp"
#include "runtime/core/next_due.hpp"
#include "runtime/core/placement.hpp"
#include "runtime/core/release_gate.hpp"
#include "runtime/crash/bans.hpp"
#include "runtime/crash/crash_marker.hpp"
#include "runtime/crash/query_bans.hpp"
#include "runtime/executor/diagnostics/loss.hpp"
#include "runtime/executor/executor_handle.hpp"
#include "runtime/executor/host_handle.hpp"
#include "runtime/executor/hosted/rebuild_difference.hpp"
#include "runtime/executor/maintenance/corruption_alarm.hpp"
#include "runtime/executor/sessions/reply_store.hpp"
#include "runtime/executor/snapshots/snapshot_capture.hpp"
#include "runtime/queries/client_turns.hpp"
#include "runtime/ring/byte_ring.hpp"

namespace lockstep {

class ActorDirectory;
class CrashFile;
class MessageRings;
class QueryRendezvous;
class QueryServer;
struct SkippedSend;

/// Feeds committed batches to an executor and serves queries between them. Advances the `executed` cursor after each
/// batch so that its buffer can be reused. Single-threaded.
class ExecutorAgent final : public Agent {
 public:
  /// `directory` is null unless the application has global queries, and `rendezvous` unless several executors run them.
  ExecutorAgent(Executor& executor, QueryServer& queries, BatchPool& pool, ActorDirectory* directory,
                QueryRendezvous* rendezvous);

  int do_work(const Now& now) override;
  void prepare() override;
  [[nodiscard]] bool may_have_work() const override;
  [[nodiscard]] std::int64_t deadline_ns() const override;
  /// Returns the number of batches that had to wait for a snapshot. Thread-safe.
  [[nodiscard]] std::uint64_t delayed_batches() const { return delayed_batches_.value(); }

 private:
  /// Limits the batches executed per poll, so that other components on the same thread are not starved.
  static constexpr int batches_per_poll = 4;
  [[nodiscard]] bool has_input() const;
  [[nodiscard]] bool has_blocked_output() const;
  int serve(const Now& now, bool may_run_global);
  int share_time(const Now& now);
  int execute(const Now& now, std::uint64_t last_batch);
  int follow_rendezvous(const Now& now, bool may_run_global);
  int advance_snapshot(const Now& now) { return capture_ != nullptr ? capture_->capture(executor_, now) : 0; }
  /// A running batch never waits for a snapshot.
  [[nodiscard]] bool waits_for_snapshot() const;
  /// Returns the time of the next check for memory corruption. The checks pause while queries are stopped, because
  /// another thread may then be hashing the state.
  [[nodiscard]] std::int64_t next_scrub_ns() const;

  Executor& executor_;
  QueryServer& queries_;
  BatchPool& pool_;
  SnapshotCapture* capture_;  // Null if snapshots are disabled.
  ActorDirectory* directory_;
  QueryRendezvous* rendezvous_;
  std::uint32_t index_;
  std::uint64_t executed_;
  bool is_stopped_ = false;                    // If set, only the rendezvous's mutex makes it safe to continue.
  std::optional<std::int64_t> turn_began_ns_;  // Set if the previous poll has run global queries.
  std::uint64_t turn_batch_ = 0;               // The last batch before that poll.
  // Value of executed_ when a batch last waited for a snapshot. Used to count each delayed batch only once.
  std::uint64_t delayed_ = 0;
  Counter delayed_batches_;
  // Relaxed: see Agent::may_have_work().
  std::atomic<bool> is_blocked_ = false;
  std::atomic<std::uint64_t> awaited_batch_ = UINT64_MAX;
};

/// Returns `executors`, where 0 leaves the choice to the node, or 1 for an application with transactions. Fails if such
/// an application is given several.
[[nodiscard]] Result<std::uint32_t> resolve_executors(const Application& application, std::uint32_t executors);

class Execution {
 public:
  struct Options {
    std::uint32_t executors = 1;
    std::uint32_t perimeters = 0;  ///< Number of client I/O threads; 0 disables replies and queries.
    std::uint32_t buffers = 16;    ///< Number of batch buffers; a power of two.
    std::uint32_t max_batch_bytes = 1U << 20;
    std::vector<Skip> skips = {};
    InvocationId unskip = {};              ///< See InvocationMonitor::Options.
    CrashMarker* crash_markers = nullptr;  ///< Optional array where each executor records the message it is running.
    CrashFile* crash_file = nullptr;       ///< Optional. Records a handler that crashes.
    /// Snapshot settings for each executor. A `quota_bytes` of 0 disables snapshots.
    SnapshotCapture::Options capture{.quota_bytes = 0};
    std::uint64_t last_index = 0;  ///< Index of the last batch in the snapshot given to restore(), or 0.
    RouteFilter own_routes = {};   ///< The connections that get replies.
    bool sparse_buffers = false;   ///< Only the used part of each batch buffer takes memory. Disables huge pages.
    /// The load of each shard, for Placement::balanced(). If it is empty, the executors get the shards in turn.
    std::vector<std::uint64_t> expected_loads = {};
    std::span<Counter> shard_loads = {};  ///< See Executor::Options.
    TimeSlice::Limit read_slice = {};     ///< For queries and stream reads.
  };

  /// Returns the memory that the constructor allocates for batches and rings.
  [[nodiscard]] static std::uint64_t memory_bytes(const Application& application, const Genesis& genesis,
                                                  const Options& options);
  /// Checks that the host has enough memory, because the constructor aborts if an allocation fails. The error states
  /// the required amount and the settings to reduce.
  [[nodiscard]] static Result<void> require_capacity(const Application& application, const Genesis& genesis,
                                                     const Options& options);

  /// Creates the executors and their queues, but starts no thread. `application` must outlive this object.
  Execution(const Application& application, const Genesis& genesis, const Options& options);
  ~Execution();
  Execution(const Execution&) = delete;
  Execution& operator=(const Execution&) = delete;

  /// Loads a verified snapshot into a new Execution. The object is unusable after an error.
  [[nodiscard]] Result<void> restore(SnapshotReader& snapshot);
  /// Like the overload above, but `load` calls a function of runtime/executor/snapshots/snapshot_load.hpp for
  /// all_executors().
  [[nodiscard]] Result<void> restore(const SnapshotReader& snapshot, const std::function<Result<void>()>& load);

  /// Returns the shared state that coordinates snapshots, or null if snapshots are disabled.
  [[nodiscard]] SnapshotControl* snapshots() { return captures_.empty() ? nullptr : &snapshots_; }
  [[nodiscard]] ByteRing& capture_ring(std::uint32_t executor) { return captures_[executor]->ring(); }

  [[nodiscard]] const Application& application() const { return application_; }
  [[nodiscard]] BatchPool& pool() { return pool_; }
  [[nodiscard]] Bans& bans() { return bans_; }
  [[nodiscard]] const BlockedPrincipals& blocked() const;
  [[nodiscard]] CheckpointCollector& collector() { return collector_; }
  [[nodiscard]] std::uint32_t executors() const { return options_.executors; }
  [[nodiscard]] const Placement& placement() const { return placement_; }
  [[nodiscard]] ExecutorAgent& agent(std::uint32_t executor) { return *agents_[executor]; }
  [[nodiscard]] ExecutorHandle executor(std::uint32_t executor) { return ExecutorHandle(*executors_[executor]); }
  [[nodiscard]] HostHandle host(std::uint32_t executor);
  [[nodiscard]] QueryServer& query_server(std::uint32_t executor) { return *query_servers_[executor]; }
  [[nodiscard]] std::span<const std::unique_ptr<Executor>> all_executors() { return executors_; }
  [[nodiscard]] TrapReporter& traps(std::uint32_t executor) { return host(executor).traps(); }
  /// Returns the number of calls between actors whose answered() or failed() handler trapped and is waiting to be
  /// retried. Thread-safe.
  [[nodiscard]] std::uint64_t stuck_calls() const;
  /// Also counts the stuck timers, and the actors whose upgraded() has failed.
  [[nodiscard]] std::uint64_t stuck_handlers() const;
  /// Returns the lost messages that no operator has dismissed, in the order of their first invocations. Each executor
  /// reports them as of the last batch that it has finished. Thread-safe.
  [[nodiscard]] std::vector<Loss> losses() const;
  /// Returns the latest of the lost messages that this process has skipped. Thread-safe.
  [[nodiscard]] std::vector<SkippedSend> skipped_sends() const;
  /// Returns the sum of the counts in losses(). Thread-safe, and takes no lock.
  [[nodiscard]] std::uint64_t lost_messages() const;
  /// See HostHandle::queued_upgrades().
  [[nodiscard]] std::uint64_t queued_upgrades() const;
  /// Returns true if a query handler is suspended until the node restarts. Thread-safe.
  [[nodiscard]] bool has_suspended_query() const { return query_bans_.has_suspended(); }
  [[nodiscard]] bool restricts_queries_of_all_users() const { return query_bans_.restricts_all_users(coarse_now_ns()); }

  /// Starts the scrubbers. Their first finding stops all replies, queries and snapshots for good. Call before the
  /// executors run on their threads.
  void start_memory_checks();
  [[nodiscard]] CorruptionAlarm& corruption() { return corruption_; }
  [[nodiscard]] const ReleaseGate& gate() const { return gate_; }
  /// These three call the Scrubber of each executor. All executors must be idle.
  void scan_memory();
  [[nodiscard]] bool has_corrupt_actor(std::uint32_t type);
  void rehash(std::uint32_t type);
  /// Returns the number of pages of state that did not match their checksums. Thread-safe.
  [[nodiscard]] std::uint64_t corrupt_pages() const;
  /// Returns the earliest rebuild of a hosted object that has differed, or null. Thread-safe.
  [[nodiscard]] const RebuildDifference* rebuild_difference() const;
  /// Fails with `diverged` if a rebuild has differed in a batch up to `batch`. Thread-safe.
  [[nodiscard]] Result<void> check_rebuilds(std::uint64_t batch = UINT64_MAX) const;
  /// Rebuilds the hosted objects whose rebuilds can differ. No executor may be running.
  void rebuild_hosted_objects();
  /// Also constructs the other hosted objects, so that no request waits for that.
  void load_hosted_objects();
  /// See HostedObjects::free_all().
  void free_hosted_objects();
  [[nodiscard]] const SharedReplyStore& reply_store() const { return reply_store_; }
  [[nodiscard]] const NextDue& due(std::uint32_t executor) const { return due_[executor]; }
  [[nodiscard]] ByteRing& replies(std::uint32_t executor, std::uint32_t perimeter) {
    return *replies_[executor * options_.perimeters + perimeter];
  }
  [[nodiscard]] ByteRing& queries(std::uint32_t executor, std::uint32_t perimeter) {
    return *queries_[executor * options_.perimeters + perimeter];
  }
  /// Returns the executor that owns `actor`.
  [[nodiscard]] std::uint32_t owner(const ShortAddress& actor) const {
    return placement_.executor_of(shard_of(actor, genesis_.shards));
  }

  /// Sets an executor's sink for Context::log(). Null (the default) disables logging. All executors must be idle.
  void log_to(std::uint32_t executor, LogSink* sink) { host(executor).log_to(sink); }

  /// Stops running queries while `hold` is true. They stay queued. Thread-safe.
  void hold_queries(bool hold);
  /// Returns true once hold_queries(true) has taken effect on all executors. Thread-safe.
  [[nodiscard]] bool have_queries_stopped() const;

  /// Discards the replies queued for one client I/O thread. Used during replay, when no client is waiting.
  void discard_replies(std::uint32_t perimeter);

  /// Returns the resumable client sessions by their IDs. All executors must be idle.
  [[nodiscard]] std::map<std::uint64_t, SavedSession> sessions();

  /// Computes the state hash after batch `last`, even if no checkpoint is due. All executors must be idle.
  [[nodiscard]] Checkpoint end(const BatchHeader& last);
  /// Computes the hashes of each shard. All executors must be idle.
  [[nodiscard]] std::vector<ShardDigests> shard_digests();

 private:
  void stop_output();

  const Application& application_;
  Genesis genesis_;
  Options options_;
  Placement placement_;
  BatchPool pool_;
  ReleaseGate gate_{pool_};
  CheckpointCollector collector_;
  SharedReplyStore reply_store_;
  std::unique_ptr<MessageRings> message_rings_;  // Present only if executors exchange messages.
  std::vector<NextDue> due_;
  std::vector<std::unique_ptr<ByteRing>> replies_;
  std::vector<std::unique_ptr<ByteRing>> queries_;
  QueryBans query_bans_;
  Bans bans_;
  std::unique_ptr<ActorDirectory> directory_;
  std::unique_ptr<QueryRendezvous> rendezvous_;
  SnapshotControl snapshots_;
  std::mutex hold_mutex_;  // Guards is_output_stopped_, so that no hold_queries(false) undoes stop_output().
  bool is_output_stopped_ = false;
  CorruptionAlarm corruption_{[this] { stop_output(); }};
  std::vector<std::unique_ptr<Executor>> executors_;
  std::vector<std::unique_ptr<SnapshotCapture>> captures_;  // Must be destroyed before executors_.
  std::vector<std::unique_ptr<QueryServer>> query_servers_;
  std::vector<std::unique_ptr<ExecutorAgent>> agents_;
};

}  // namespace lockstep
