// SPDX-License-Identifier: Apache-2.0
#pragma once

/// Assigns sequence numbers and timestamps to records and packs them into batches (the journal's log entries).
///
/// A non-empty batch is sealed (finalized for the journal) when fewer than `seal_depth` batches wait to commit or
/// to execute, or when the next record does not fit. An idle node thus seals at once, and a busy one fills batches for
/// as long as its slowest stage takes.
///
/// A timestamp is max(arrival time, previous timestamp), so time is monotonic even across restarts. If all batches have
/// executed but a timer is due or actor messages are undelivered, the sequencer emits an empty batch (a tick) to run
/// them. The sequencer also writes records that expire idle sessions. It writes a checkpoint record before a snapshot,
/// when the node has been idle, and at shutdown.
///
/// Client I/O code on the sequencer's thread calls claim() and commit() directly. Other client I/O threads each send
/// records through a ring buffer; these are read round-robin.
///
/// The sequencer tracks the end of the local log in every role, including replicated batches and
/// truncation. It accepts new records only while the node is the leader and its log holds every committed batch.
///
/// Single-threaded. Callers must validate records.

#include <atomic>
#include <cstdint>
#include <optional>
#include <span>
#include <vector>

#include "journal/format/batch.hpp"
#include "runtime/core/agent.hpp"
#include "runtime/core/batch_pool.hpp"
#include "runtime/core/next_due.hpp"
#include "runtime/core/snapshot_control.hpp"
#include "runtime/core/upgrade_record.hpp"
#include "runtime/ring/byte_ring.hpp"
#include "runtime/sequencer/session_directory.hpp"

namespace lockstep {

/// A frame in the ring from another client I/O thread to the sequencer. The record's payload follows it.
struct InboundFrame {
  enum class Kind : std::uint64_t {
    record,
    rejected,  ///< The message failed verification after it was copied into the ring.
    paused,    ///< The thread queues no more records until Sequencer::pause_number() changes.
  };
  Kind kind = Kind::record;
  std::uint64_t step_downs = 0;    ///< In a record, the Leadership::step_downs that the thread has seen.
  std::uint64_t pause_number = 0;  ///< In a pause, the number that it confirms.
  std::uint64_t padding = 0;
  RecordHeader record = {};
};
static_assert(sizeof(InboundFrame) % record_alignment == 0);

class Sequencer final : public Agent {
 public:
  struct Options {
    /// Controls group commit. While this many batches have not executed, the sequencer keeps adding records to the
    /// current batch, and passes it on only if it becomes full.
    std::uint32_t seal_depth = 2;
    std::uint32_t spare_buffers = 0;            ///< Batch buffers reserved for Raft records, such as a leader's no-op.
    std::uint64_t schema_id = 0;                ///< Application schema id, written to every batch.
    std::int64_t session_expiry_ns = 0;         ///< Idle time after which a session expires; 0 disables expiry.
    std::uint32_t session_limit = UINT32_MAX;   ///< With this many sessions open, a new session evicts idle ones.
    SnapshotControl* snapshots = nullptr;       ///< Source of snapshot requests; null disables snapshots.
    std::uint64_t checkpoint_interval = 1024;   ///< Number of records between state hashes.
    HashSecret hash_secret = test_hash_secret;  ///< See Genesis::hash_secret.
    /// A checkpoint record follows this long after the first unhashed batch. With 0, none follows it.
    std::int64_t idle_checkpoint_ns = 0;
    bool starts_at_checkpoint = false;               ///< The journal's last batch is a checkpoint.
    std::int64_t max_key_wait_ns = INT64_MAX;        ///< See max_key_wait_ns() in runtime/core/genesis.hpp.
    bool saves_at_stop = false;                      ///< The last checkpoint saves all hosted objects.
    std::vector<std::uint32_t> rehashed_types = {};  ///< See saving_checkpoint().
  };

  /// Creates a sequencer whose first batch will follow `end`, the current end of the journal. `pool` must start at the
  /// same point, with batch end.index as its last written and executed batch.
  Sequencer(BatchPool& pool, const JournalPosition& end, const Options& options);

  /// Registers a ring that carries requests from a separate client I/O thread. Call before do_work().
  void add_inbound(ByteRing& ring) { inbound_.push_back(&ring); }
  /// Registers the variable in which an executor publishes its next timer deadline. Call before do_work().
  void add_due(const NextDue& due) { due_.push_back(&due); }
  /// Stops creating batches for timers, and ends the log with a checkpoint once all batches have executed. Thread-safe.
  /// The flag is relaxed, because it publishes no data.
  void begin_stopping() { is_stopping_.store(true, std::memory_order_relaxed); }
  [[nodiscard]] bool is_stopping() const { return is_stopping_.load(std::memory_order_relaxed); }
  /// Returns true if no batch after the last checkpoint runs actor code. Thread-safe. Pairs with the release store in
  /// publish(), so the caller then sees that checkpoint in the pool.
  [[nodiscard]] bool is_hashed() const { return is_hashed_.load(std::memory_order_acquire); }
  /// Returns true if the log ends with the checkpoint of begin_stopping(). Thread-safe, like is_hashed().
  [[nodiscard]] bool has_last_checkpoint() const { return is_hashed() && !lacks_last_save(); }
  /// Registers a recovered session. Call before do_work().
  void add_session(std::uint64_t session, std::int64_t last_activity_ns, std::uint32_t expiry_ms = 0,
                   const SessionDirectory::Owner& owner = {}) {
    sessions_.touch(session, last_activity_ns, expiry_ms, owner.principal);
    sessions_.set_owner(session, owner);
  }
  /// These four functions are thread-safe.
  [[nodiscard]] const LargestHolders& session_holders() const { return sessions_.shares().largest(); }
  [[nodiscard]] std::uint64_t open_sessions() const { return sessions_.shares().size(); }
  [[nodiscard]] std::uint64_t session_limit() const { return options_.session_limit; }
  [[nodiscard]] std::uint64_t evicted_sessions() const { return evicted_sessions_.value(); }

  /// If the record `next` would open a session beyond the session limit, closes idle sessions first. Call before
  /// claiming space for a session record. Returns false if the batch pool is full; retry on a later poll.
  [[nodiscard]] bool make_room_for(const RecordHeader& next, Principal sender);
  /// Sets the RecordHeader::user_reply_kib of each further batch.
  void set_user_reply_kib(std::uint32_t kib) { user_reply_kib_ = kib; }
  /// Closes up to 1024 of the oldest sessions of `principal`, if records can be appended now. Returns their number.
  int evict_sessions_of(Principal principal);

  /// Reserves 16-byte aligned payload space in the open batch. Returns nullptr if the pool is full or sequencing is
  /// disabled; retry on a later poll. Calling it again before commit() discards the reservation. Requires payload_bytes
  /// <= max_payload_bytes().
  [[nodiscard]] std::byte* claim(std::size_t payload_bytes);
  /// Appends the claimed record with a new sequence number and timestamp. All other fields come from `header`.
  void commit(const RecordHeader& header, std::int64_t arrival_ns);

  /// Appends the first record of a journal (genesis), which holds its fixed settings. No record may precede it.
  void append_genesis(std::span<const std::byte> payload, std::int64_t now_ns);

  // Called by the Raft layer, on the sequencer's thread.

  /// Enables (the default) or disables the sequencing of new records. Disabling discards the open batch, which was
  /// never replicated.
  void set_sequencing(bool sequencing);
  /// Closes and publishes the batch being filled, regardless of how many batches are uncommitted.
  void seal_open();
  /// Publishes a cluster control record, such as a membership change, in a batch of its own. The record reuses the
  /// log's last timestamp. Sequencing must be disabled, except in a new journal, where the record joins the first
  /// batch. Returns false if the pool is full.
  [[nodiscard]] bool seal_control(RecordKind kind, std::span<const std::byte> payload,
                                  const OperatorName& ordered_by = {});
  /// Appends a checkpoint record as a batch of its own. Returns false if sequencing is disabled, an upgrade has paused
  /// requests, or the batch pool is full. With `saves_objects`, the batch first saves all hosted objects.
  bool seal_checkpoint(bool saves_objects = false);
  /// Appends a skip record as a batch of its own, or a retry record if `skip` is null. The node must lead. Returns
  /// false if the batch pool is full, or during the pause of an upgrade.
  [[nodiscard]] bool seal_verdict(const Skip* skip);
  /// Copies a complete batch, such as one from the leader, to the end of the log. The pool must have space for it.
  void follow(const BatchView& next);
  /// Sets the number of times that this node has lost leadership. The sequencer discards a queued record whose
  /// InboundFrame has another number.
  void set_step_downs(std::uint64_t step_downs) { step_downs_ = step_downs; }
  /// Truncates the uncommitted batches after `end`.
  void rewind_to(const JournalPosition& end);
  /// Returns the position after the last complete batch, whether built locally or received from the leader.
  [[nodiscard]] const JournalPosition& end() const { return end_; }

  // Called during an upgrade, on the sequencer's thread.

  /// Pauses writes for an upgrade: stops accepting requests and firing timers. Call it repeatedly until it returns
  /// true, which means that the other client I/O threads have paused and their queued requests have been taken.
  [[nodiscard]] bool freeze();
  void unfreeze();
  [[nodiscard]] bool is_frozen() const { return is_frozen_; }
  /// Returns a counter that is odd while client I/O threads must pause. A thread confirms its pause with an
  /// InboundFrame. Loads may be relaxed.
  [[nodiscard]] const std::atomic<std::uint64_t>& pause_number() const { return pause_number_; }
  /// Publishes an upgrade record as its own batch. Requires is_frozen(). Returns false if the batch pool is full.
  [[nodiscard]] bool seal_upgrade(RecordKind kind, std::span<const std::byte> payload,
                                  const OperatorName& ordered_by = {});
  /// Returns the log record that switches to the next release in an upgrade, if there is one. It may be uncommitted.
  [[nodiscard]] const std::optional<Activation>& activation() const { return activation_; }
  /// Returns true once the activation() record is committed and durable, and all batches before it have run.
  [[nodiscard]] bool has_reached_activation() const;

  [[nodiscard]] std::size_t max_payload_bytes() const { return pool_.max_batch_bytes() - sizeof(RecordHeader); }
  /// Begins each further batch of requests or timers with a batch_limits record, unless `bans` is empty.
  void set_bans(std::vector<HandlerBan> bans) { bans_ = std::move(bans); }
  [[nodiscard]] std::uint64_t last_seq() const { return seq_; }
  [[nodiscard]] bool has_open_records() const { return record_count_ != 0; }

  int do_work(const Now& now) override;
  [[nodiscard]] std::int64_t deadline_ns() const override { return deadline_ns_; }
  /// Returns true for records that it can use now, for a requested checkpoint, and when the last executor has finished
  /// a batch. The other agents of this thread rely on the last case: an executor publishes a batch's hashes and its
  /// next timer before it reports the batch as executed.
  [[nodiscard]] bool may_have_work() const override;

 private:
  static constexpr std::uint32_t nothing_claimed = UINT32_MAX;
  static constexpr std::int64_t unknown_lead_ns = INT64_MIN / 2;

  [[nodiscard]] bool is_idle(const Now& now) const;
  [[nodiscard]] bool is_checkpoint_wanted() const {
    return options_.snapshots != nullptr && options_.snapshots->awaits_checkpoint();
  }
  [[nodiscard]] bool lacks_last_save() const {
    // Pairs with the release store in seal_checkpoint().
    return options_.saves_at_stop && saved_index_.load(std::memory_order_acquire) != pool_.sealed();
  }
  int run_duty_cycle(const Now& now);
  void note_activation();
  void note_open(const RecordHeader& record);
  void note_close(const RecordHeader& record);
  [[nodiscard]] bool has_grace_ended(std::int64_t due_ns, const Now& now);
  void watch_clock(const Now& now);
  [[nodiscard]] bool open_batch();
  [[nodiscard]] std::byte* claim_in_open_batch(std::size_t payload_bytes);
  void append_limits(std::size_t next_bytes);
  void pad_buffer(std::uint64_t index, std::size_t payload_bytes);
  void seal();
  [[nodiscard]] bool append_and_seal(RecordKind kind, std::span<const std::byte> payload,
                                     const OperatorName& ordered_by = {});
  void append_control(RecordHeader header, std::span<const std::byte> payload, std::int64_t now_ns,
                      const OperatorName& ordered_by = {});
  void publish(const BatchView& view);
  [[nodiscard]] bool takes_snapshot(const BatchHeader& batch, bool is_hashed);
  [[nodiscard]] bool answer_snapshot_requests(std::uint64_t index);
  [[nodiscard]] std::size_t first_source() const;
  int merge_inbound();
  [[nodiscard]] bool take_frame(ByteRing& ring);
  int stamp_tick(const Now& now);
  int append_due_checkpoint(const Now& now);
  void schedule_checkpoint(const Now& now);
  void note_session(const RecordHeader& header);
  int expire_sessions(const Now& now);
  [[nodiscard]] bool close_session(const SessionDirectory::Expired& idle, std::int64_t now_ns);
  void schedule_wakeup(std::int64_t real_ns, const Now& now);
  [[nodiscard]] std::int64_t earliest_due_ns() const;

  BatchPool& pool_;
  Options options_;
  bool sequencing_ = true;
  bool is_frozen_ = false;
  std::uint32_t user_reply_kib_ = 0;
  JournalPosition end_;  // Position after the last complete batch.

  // Current end of the journal. The open batch is index_ + 1.
  std::uint64_t index_;
  std::uint64_t seq_;
  std::int64_t time_ns_;
  Digest chain_;

  // The batch being filled; base_ is null when there is none.
  std::byte* base_ = nullptr;
  std::uint32_t used_bytes_ = 0;
  std::uint32_t claimed_bytes_ = nothing_claimed;  // Payload size reserved by claim(), until commit().
  std::uint32_t record_count_ = 0;
  std::int64_t first_time_ns_ = 0;

  std::vector<ByteRing*> inbound_;
  std::uint64_t step_downs_ = 0;
  bool has_blocked_ring_ = false;  ///< A record is stuck in an inbound ring until a batch buffer is free.
  std::vector<const NextDue*> due_;
  std::atomic<bool> is_stopping_ = false;
  std::vector<HandlerBan> bans_;
  SessionDirectory sessions_;
  Counter evicted_sessions_;
  struct Closed {
    SessionDirectory::Owner owner;
    std::uint64_t session = 0;
    std::int64_t last_activity_ns = 0;
    std::uint64_t batch = 0;
    std::uint32_t expiry_ms = 0;
  };
  /// Sessions whose close record may not be committed yet. If that record is truncated, the session is restored.
  std::vector<Closed> closed_;
  /// See has_grace_ended().
  struct Grace {
    std::int64_t covers_ns = INT64_MIN;  ///< It is for the sessions that were due at this real time.
    std::uint64_t batch = 0;             ///< The newest batch at that time, which may have been open.
    std::int64_t began_ns = 0;           ///< This and the next field are steady times.
    std::int64_t polled_ns = 0;
  };
  Grace grace_;
  std::atomic<bool> is_hashed_;
  std::int64_t checkpoint_due_ns_ = 0;            ///< 0 until the first batch after a checkpoint.
  std::int64_t clock_lead_ns_ = unknown_lead_ns;  ///< Wall minus monotonic time at the last poll. Detects jumps.
  std::int64_t deadline_ns_ = INT64_MAX;
  /// What the last call of run_duty_cycle() has seen.
  struct {
    std::uint64_t index = 0;
    std::uint64_t executed = 0;
    std::int64_t until_real_ns = INT64_MIN;
  } idle_;
  /// BatchPool::executed_by_all() at the last poll. Relaxed: an outdated value only causes a needless wakeup.
  std::atomic<std::uint64_t> seen_executed_{0};
  std::optional<Activation> activation_;
  std::size_t paused_rings_ = 0;
  std::atomic<std::uint64_t> saved_index_{0};  ///< The last checkpoint with which this sequencer has saved the objects.
  alignas(128) std::atomic<std::uint64_t> pause_number_{0};
};

}  // namespace lockstep
