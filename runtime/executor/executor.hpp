// SPDX-License-Identifier: Apache-2.0
#pragma once

/// Applies committed batches to a subset of the shards (groups of actors). Driven by step(), which never blocks.
///
/// A batch runs in rounds, and the node's executors wait for each other after each round. The first round handles actor
/// messages left over from the previous batch, then due timers, then some upgraded() handlers, then the batch's
/// records. Each later round delivers the messages sent in the round before. If a round sends none, the batch ends.
/// Otherwise it ends after `max_rounds`, and undelivered messages carry over to the next batch. A round that sends many
/// messages is split into passes (see backlog.hpp). No message is dropped. At the end, a request without a reply gets
/// an empty one, unless one of its own messages carries over.
///
/// A handler's output is queued before the next handler runs. If an outgoing queue is full, step() drains the incoming
/// queues before returning, so that two executors cannot deadlock.
///
/// Results are independent of the number of executors and of the Placement (docs/reference/determinism.md, "Order").
/// Not thread-safe.

#include <array>
#include <cstddef>
#include <cstdint>
#include <memory>
#include <optional>
#include <span>
#include <vector>

#include "base/metrics.hpp"
#include "journal/format/batch.hpp"
#include "lockstep/application.hpp"
#include "runtime/core/blocked_principals.hpp"
#include "runtime/core/checkpoint.hpp"
#include "runtime/core/genesis.hpp"
#include "runtime/core/next_due.hpp"
#include "runtime/core/placement.hpp"
#include "runtime/crash/invocation_monitor.hpp"
#include "runtime/executor/actor_host.hpp"
#include "runtime/executor/diagnostics/observers.hpp"
#include "runtime/executor/effect_router.hpp"
#include "runtime/executor/executor_handle.hpp"
#include "runtime/executor/maintenance/scrubber.hpp"
#include "runtime/executor/messages/actor_messages.hpp"
#include "runtime/executor/messages/backlog.hpp"
#include "runtime/executor/prefetcher.hpp"
#include "runtime/executor/sessions/session_table.hpp"
#include "runtime/ring/byte_ring.hpp"

namespace lockstep {

class SnapshotCapture;

class Executor {
 public:
  /// Pointers other than `application` and `reply_store` are optional. Their targets must outlive the executor.
  struct Options {
    const Application* application = nullptr;
    Genesis genesis = {};
    std::uint32_t index = 0;
    const Placement* placement = &single_executor;  ///< Must not be null.
    SharedReplyStore* reply_store = nullptr;
    MessageRings* message_rings = nullptr;  ///< Required if multiple executors exchange messages.
    std::vector<ByteRing*> replies = {};    ///< Outgoing replies; one ring per client I/O thread.
    RouteFilter own_routes = {};
    ReleaseGate* gate = nullptr;  ///< If null, step() releases the replies as it ends.
    CheckpointCollector* collector = nullptr;
    NextDue* due = nullptr;
    SnapshotCapture* capture = nullptr;
    InvocationMonitor::Options monitor = {};
    /// Optional, by shard. digest_shards() adds the handlers since its last call.
    std::span<Counter> shard_loads = {};
  };

  /// The number of upgraded() handlers that a batch runs, besides those of the actors that get a message. The shards
  /// share it equally, and each runs at least one.
  static constexpr std::uint32_t upgrades_per_batch = 512;

  explicit Executor(const Options& options);
  Executor(const Executor&) = delete;
  Executor& operator=(const Executor&) = delete;

  /// Executes `batch` as far as possible and returns true when it is complete. Until then, keep the batch readable and
  /// call again. Pass batches in order. Set `take_snapshot` only for a batch after which the state is hashed. Always
  /// returns false for the batch that completes an upgrade, because only the new release may continue past it.
  [[nodiscard]] bool step(const BatchView& batch, bool take_snapshot = false);

  /// Does a part of the next step() in advance. The same thread must make that call, and call cancel_prepare() if it
  /// runs application code before it.
  void prepare();
  void cancel_prepare() { is_prepared_ = false; }

  /// Continues after `position`. Call once, when a snapshot has been loaded into a new executor (snapshot_load.hpp).
  void resume(const JournalPosition& position, const HistoryBreak& last_break = {});

  /// Sets the observer of all invocations, which may be null. Call only between handlers.
  void observe_deliveries(DeliveryObserver* observer) { observer_ = observer; }
  /// Resumes a paused executor and sets the next breakpoint: step() will pause after record `seq` or after
  /// `invocation`. A zero value disables that breakpoint.
  void pause_after(std::uint64_t seq, const InvocationId& invocation);
  /// Pauses after the running delivery, which is not reported to the observer. For an ActorLoader that has failed, and
  /// for a rebuild that differs. A batch without an observer may run more handlers, but does not finish.
  void halt() { is_paused_ = true; }
  [[nodiscard]] bool is_paused() const { return is_paused_; }
  [[nodiscard]] bool has_backlog() const { return !backlog_.empty(); }

  /// Writes the digests of the owned shards into `shards`, indexed by shard number. Call between batches.
  void digest_shards(std::span<ShardDigests> shards);

  [[nodiscard]] bool is_in_batch() const { return phase_ != Phase::idle; }
  /// Returns the end of the latest finished batch. During a batch, `batch` is that of the running one.
  [[nodiscard]] ExecutedPoint executed() const { return {batch_.index, executed_seq_, executed_ns_}; }
  /// Returns the header of the latest batch that has begun.
  [[nodiscard]] const BatchHeader& batch() const { return batch_; }
  [[nodiscard]] const HistoryBreak& last_break() const { return last_break_; }
  [[nodiscard]] std::uint64_t handlers_run() const;
  /// Returns a counter that increases whenever step() makes progress. If step() returns false without changing it, the
  /// executor is blocked on another thread.
  [[nodiscard]] std::uint64_t progress() const { return progress_ + router_.progress(); }
  [[nodiscard]] const Options& options() const { return options_; }
  [[nodiscard]] ActorHost& host() { return host_; }
  [[nodiscard]] EffectRouter& router() { return router_; }
  [[nodiscard]] Prefetcher& prefetcher() { return prefetcher_; }
  [[nodiscard]] SessionTable& sessions() { return sessions_; }
  [[nodiscard]] Scrubber& scrubber() { return scrubber_; }
  /// Returns the blocked principals. The set is empty unless this executor owns shard 0.
  [[nodiscard]] BlockedPrincipals& blocked() { return *blocked_; }
  /// Returns the principals with the most bytes of stored replies in this executor's shards. Thread-safe.
  [[nodiscard]] const LargestHolders& reply_holders() const { return sessions_.largest_holders(); }

  /// Returns the client's request that led to `delivery`, if it is in the running batch.
  [[nodiscard]] std::optional<Skip::Request> find_request(const Delivery& delivery) const;

 private:
  enum class Phase : std::uint8_t {
    idle,
    deferred,
    timers,
    upgrades,
    records,
    messages,
    backlog,
    close_pass,
    await_peers,
    report_deferred,
    send_empty_reply,
    checkpoint,
    await_exposure  ///< A compaction has met corrupt memory. See Compactor::must_hold_batch().
  };

  struct SelectedRecord {
    const RecordHeader* header = nullptr;
    Shard* shard = nullptr;  ///< Null unless the record is a request to a shard of this executor.
  };

  [[nodiscard]] ActorStore& actors() { return host_.actors(); }
  [[nodiscard]] bool is_debugged() const {
    return observer_ != nullptr || host_.invocation_observer() != nullptr || pause_seq_ != 0 ||
           pause_invocation_.is_valid();
  }
  void begin(const BatchView& batch);
  [[nodiscard]] bool read_limits(const BatchView& batch);
  void begin_quiet(const BatchView& batch);
  [[nodiscard]] bool advance_until_blocked();
  [[nodiscard]] bool advance();
  template <Path path>
  [[nodiscard, gnu::noinline, gnu::flatten]] bool run_records();
  template <Path path>
  [[nodiscard]] bool accept_request(const RecordHeader& header, Shard& shard);
  template <Path path>
  void run_request(const RecordHeader& header, Shard& shard, StoredReply* stored);
  template <Path path>
  [[nodiscard]] std::span<const std::byte> deliver(const Delivery& delivery, Shard& shard, InvocationKind kind);
  [[nodiscard]] InvocationInfo next_invocation(const Delivery& delivery, Shard& shard, InvocationKind kind);
  void delay_request(const RecordHeader& header, std::uint32_t shard);
  [[nodiscard]] bool answer_without_running(const RecordHeader& header, RequestAdmission admission, Shard& shard);
  void finish_after_jump();
  template <bool has_peers>
  [[nodiscard, gnu::noinline]] bool select_records();
  SessionTable::Session* acknowledge(const RecordHeader& header);
  void prefetch_messages();
  [[nodiscard]] std::span<const std::byte> deliver_observed(const Delivery& delivery, Shard& shard,
                                                            InvocationKind kind);
  void end_observed(const ObservedDelivery& observed, std::span<const std::byte> effects);
  [[nodiscard]] bool has_reached_breakpoint() const;
  void report_delivery(const ObservedDelivery& observed, std::span<const std::byte> effects);
  void run_control_record(const RecordHeader& header);
  void run_lookup(const RecordView& record);
  void run_resolve(const RecordView& record);
  void run_compact(const RecordView& record);
  void run_break(const RecordView& record);
  void open_session(const RecordView& record);
  void close_session(const RecordView& record);
  void notify(std::uint64_t session, RouteId route, SessionEvent event);
  [[nodiscard]] bool run_upgrades();
  [[nodiscard]] std::uint32_t find_queued(const Address& actor, const Shard& shard);
  [[nodiscard]] std::uint32_t find_queued(const TimerIndex::Entry& timer, const Shard& shard);
  [[nodiscard]] bool upgrade_first(const auto& target, Shard& shard);
  [[nodiscard]] bool upgrade_on_arrival(const Envelope& message);
  void run_upgrade(Shard& shard, std::uint32_t index);
  [[nodiscard]] bool run_timers();
  void run_timer(const TimerIndex::Entry& entry, Shard& shard);
  void run_deferred();
  template <Path path>
  [[nodiscard, gnu::noinline, gnu::flatten]] bool run_messages();
  template <Path path>
  void accept_message(const Envelope& message, std::int64_t stamp_ns);
  template <Path path>
  void run_message(const Envelope& message, std::int64_t stamp_ns);
  void end_runaway(const Envelope& message, Shard& shard, InvocationKind kind);
  [[nodiscard]] bool run_backlog();
  [[nodiscard]] bool close_pass();
  [[nodiscard]] bool await_peers();
  void end_passes();
  void defer();
  [[nodiscard]] bool report_deferred();
  void send_empty_reply();
  [[nodiscard]] bool checkpoint();
  void audit_end_of_batch();
  void finish();
  [[nodiscard]] std::int64_t earliest_deadline_ns();
  void publish_due();
  template <Path path = Path::general>
  [[nodiscard]] bool must_stop() {
    return (path == Path::general && is_paused_) || !router_.flush();
  }
  /// Records the progress of a phase that must stop after some of its items. Returns false.
  [[nodiscard]] bool suspend_phase() {
    ++progress_;
    return false;
  }
  [[nodiscard]] ShardDigests digests_of(Shard& shard);

  Options options_;
  ActorHost host_;
  SessionTable sessions_;
  Backlog backlog_;
  EffectRouter router_;
  Scrubber scrubber_{*options_.application, host_, sessions_};
  Prefetcher prefetcher_{*options_.application, host_.actors(), options_.genesis.shards};

  // State of the current batch.
  Phase phase_ = Phase::idle;
  BatchHeader batch_;
  bool is_prepared_ = false;
  bool take_snapshot_ = false;
  bool is_checkpoint_ = false;
  bool needs_general_path_ = false;
  const std::byte* next_record_ = nullptr;
  const std::byte* records_end_ = nullptr;
  Delivery request_;
  Delivery message_;
  Delivery runaway_;
  std::uint8_t message_key_units_ = 0;             // Not 0 if message_ holds a string key.
  std::optional<Delivery> timer_;                  // Or the delivery of an upgraded().
  const SelectedRecord* next_selected_ = nullptr;  // The part of selected_ that has not run. It precedes next_record_.
  const SelectedRecord* selected_end_ = nullptr;
  bool selects_records_ = false;
  bool prefetches_records_ = false;
  bool prefetches_messages_ = false;
  std::vector<std::uint32_t> invocations_ = std::vector<std::uint32_t>(options_.genesis.shards);  // So far, by shard.
  std::uint32_t batch_round_ = 0;
  std::vector<TimerIndex::Entry> due_;
  std::size_t next_due_ = 0;
  std::size_t next_upgrade_ = 0;  // Counts the turns for upgraded(), which go to one shard after the other.
  std::size_t next_message_ = 0;
  std::vector<std::uint32_t> deferred_;  // Shards that hold messages deferred from one batch to the next.
  std::size_t next_deferred_ = 0;        // Offset of the next message in the last of those shards.
  std::optional<Backlog::Work> work_;    // The running item of the backlog, which its blocked output refers to.
  bool has_unstarted_work_ = false;      // work_ has waited for the upgraded() of its actor.
  std::vector<const Envelope*> unreported_;
  std::vector<EffectRouter::Waiting> unanswered_;

  // Used only by offline tools.
  DeliveryObserver* observer_ = nullptr;
  InvocationId pause_invocation_;
  std::uint64_t pause_seq_ = 0;
  bool is_paused_ = false;

  std::optional<TimerIndex::Entry> earliest_timer_;  // It was pending at the end of the previous batch.
  std::int64_t executed_ns_ = 0;
  std::uint64_t executed_seq_ = 0;
  std::uint64_t earlier_handlers_ = 0;  // Those that Shard::recent_handlers no longer counts.
  std::uint64_t undecided_seq_ = 0;     // The last request that had to wait for its verdict.
  std::uint64_t progress_ = 0;
  HistoryBreak last_break_;
  std::unique_ptr<BlockedPrincipals> blocked_ = std::make_unique<BlockedPrincipals>();
  std::array<SelectedRecord, 4 * Prefetcher::window> selected_;
};

}  // namespace lockstep
