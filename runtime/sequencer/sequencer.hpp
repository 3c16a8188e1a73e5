// SPDX-License-Identifier: Apache-2.0
#pragma once

/// Sequencer: the one place where order and time enter a history. It owns the sequence number and the stamped time,
/// packs records into the open batch, laid out as the journal writes it, and seals batches.
///
/// Sealing is natural: a batch is sealed when it has records and fewer than `seal_depth` sealed batches await their
/// commit, or when the next record does not fit. So an idle node seals at once, a busy one fills batches while the disk
/// works, and no timer adds latency.
///
/// Stamped time is max(arrival, the last stamp): it never runs back, not behind a recovered history either. A tick, a
/// batch without records, is sealed when an executor has mail carried over or a timer due and everything sealed has
/// been executed; otherwise an idle node stays silent. A durable session that has been silent for too long is closed by
/// a record of the sequencer's own, and a snapshot that is wanted while nobody sends gets its checkpoint by such.
///
/// A single perimeter that runs on the sequencer's thread packs its records directly, through claim() and commit().
/// Perimeters on other threads pass theirs over one ByteRing each (a RecordHeader and the payload per frame); rings are
/// merged in the order they were added, frame by frame in rounds.
///
/// In a cluster it stands at the end of its node's log, whoever leads: it follows the batches that others sealed, goes
/// back where some lost an election, and stamps only while its node leads and knows all that was acknowledged.
///
/// One thread. It does not check what it packs: that is the perimeter's work.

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
#include "runtime/ring/byte_ring.hpp"
#include "runtime/sequencer/session_directory.hpp"

namespace lockstep {

/// Kind of a frame in a perimeter's ring that was claimed and then refused; it is passed over.
inline constexpr RecordKind void_record{0};

class Sequencer final : public Agent {
 public:
  struct Options {
    std::uint32_t seal_depth = 2;   ///< sealed batches that may await their commit before records are held back to fill
    std::uint32_t spare_slabs = 0;  ///< that what it stamps leaves free, for batches of a cluster's own
    std::uint64_t schema_id = 0;    ///< of the application; part of every batch
    std::int64_t session_expiry_ns = 0;        ///< as in genesis; 0: sessions do not expire
    SnapshotControl* snapshots = nullptr;      ///< who asks for snapshots; null: nobody
    std::uint64_t checkpoint_interval = 1024;  ///< of the history: snapshots are taken at checkpoints only
  };

  /// Goes on behind `end`; the pool's cursors must stand at end.index.
  Sequencer(BatchPool& pool, const JournalPosition& end, const Options& options);

  /// Records of a perimeter on another thread. Before the first do_work().
  void add_inbound(ByteRing& ring) { inbound_.push_back(&ring); }
  /// One per executor. Before the first do_work().
  void add_due(const NextDue& due) { due_.push_back(&due); }

  /// A session that the history knows, last heard of at `last_activity_ns`. Before the first do_work().
  void add_session(std::uint64_t session, std::int64_t last_activity_ns) { sessions_.touch(session, last_activity_ns); }

  /// Room in the open batch for a record's payload, on a multiple of 16; nullptr when every slab is in use, which is
  /// back-pressure: nothing is lost, try again in a later turn. At most one claim is open; one that is not committed is
  /// void at the next claim. `payload_bytes` is at most max_payload_bytes().
  [[nodiscard]] std::byte* claim(std::size_t payload_bytes);
  /// Stamps the claimed record: seq and timestamp are the sequencer's, everything else (check included) the header's.
  void commit(const RecordHeader& header, std::int64_t arrival_ns);

  /// The first record of every history; only when the history is empty and nothing has been packed.
  void append_genesis(std::span<const std::byte> payload, std::int64_t now_ns);

  // In a cluster, for the replicator; on the sequencer's thread.

  /// Whether it stamps; it does until told otherwise. When it no longer does, what is in the open batch is dropped: it
  /// was stamped and never left this node.
  void set_stamping(bool stamping);
  /// Seals what has been stamped, however many batches await their commit.
  void seal_open();
  /// A record of the node's own, at the last stamp, in a batch of its own; at the very start of a history, behind
  /// genesis. False when no slab is free. Not while stamping.
  [[nodiscard]] bool seal_control(RecordKind kind, std::span<const std::byte> payload);
  /// The next batch is one that another node sealed: it lies in the slab, header and padding included.
  void follow();
  /// The batches behind `end` lost an election.
  void rewind_to(const JournalPosition& end);
  /// Behind the last batch sealed or followed.
  [[nodiscard]] const JournalPosition& end() const { return end_; }

  [[nodiscard]] std::size_t max_payload_bytes() const { return pool_.max_batch_bytes() - sizeof(RecordHeader); }
  [[nodiscard]] std::uint64_t last_seq() const { return seq_; }
  /// Whether records wait in the open batch.
  [[nodiscard]] bool has_open_records() const { return record_count_ != 0; }

  [[nodiscard]] std::string_view name() const override { return "sequencer"; }
  int do_work(const Now& now) override;
  [[nodiscard]] std::int64_t deadline_ns() const override { return deadline_ns_; }

 private:
  static constexpr std::uint32_t nothing_claimed = UINT32_MAX;
  static constexpr std::int64_t unknown_lead_ns = INT64_MIN / 2;

  void note_close(std::uint64_t session);
  void watch_clock(const Now& now);
  [[nodiscard]] bool open_batch();
  void seal();
  void append_own(RecordKind kind, std::span<const std::byte> payload, std::int64_t now_ns);
  void mark_for_snapshot(const BatchHeader& batch);
  [[nodiscard]] bool takes_snapshot(const BatchHeader& batch);
  int merge_inbound();
  [[nodiscard]] bool take_frame(ByteRing& ring);
  int stamp_tick(const Now& now);
  int fill_up(const Now& now);
  void note_session(const RecordHeader& header);
  int close_silent(const Now& now);
  void want_call_at(std::int64_t real_ns, const Now& now);
  [[nodiscard]] std::int64_t earliest_due_ns() const;

  BatchPool& pool_;
  Options options_;
  bool stamping_ = true;
  JournalPosition end_;  // behind the last sealed batch

  // The end of the history as packed so far; the open batch is index_ + 1.
  std::uint64_t index_;
  std::uint64_t seq_;
  std::int64_t time_ns_;
  Digest chain_;

  // The open batch; base_ is null when there is none.
  std::byte* base_ = nullptr;
  std::uint32_t used_bytes_ = 0;
  std::uint32_t claimed_bytes_ = nothing_claimed;  // of payload
  std::uint32_t record_count_ = 0;
  std::int64_t first_time_ns_ = 0;

  std::vector<ByteRing*> inbound_;
  std::vector<const NextDue*> due_;
  SessionDirectory sessions_;
  struct Closed {
    std::uint64_t session = 0;
    std::int64_t last_activity_ns = 0;
    std::uint64_t batch = 0;
  };
  std::vector<Closed> closed_;                    ///< by batches that may yet be taken back, ascending
  std::optional<std::int64_t> snapshot_due_ns_;   ///< nobody having sent enough for one until then; by steady time
  std::int64_t clock_lead_ns_ = unknown_lead_ns;  ///< real time less steady time, while it stamps
  std::int64_t deadline_ns_ = INT64_MAX;
};

}  // namespace lockstep
