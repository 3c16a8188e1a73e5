// SPDX-License-Identifier: Apache-2.0
#pragma once

/// Snapshots an executor's state using copy-on-write, while execution continues. begin() creates a point-in-time view
/// (FrozenMemory) of each shard. Between handlers, capture() queues a few of their pages for the SnapshotAgent to
/// write.
///
/// Memory that changes before it is sent must be copied. While these copies use too much memory, the next batch waits.
/// A running batch never waits, so the copies can exceed their quota by what one batch changes.
///
/// The snapshot's progress follows time, and not the number of polls. After a long poll, capture() sends more. After
/// batches that took longer than the ring takes to drain, the next batch also waits for a third of the excess.
///
/// The output order is: begin, (shard, (arena, pages*)*)*, end. Shards are in ascending order. An abandoned capture
/// sends `end` early.
///
/// Executor thread only, except that the SnapshotAgent consumes ring().

#include <cstdint>
#include <deque>
#include <optional>

#include "lockstep/address.hpp"
#include "lockstep/detail/digest.hpp"
#include "runtime/core/agent.hpp"
#include "runtime/core/snapshot_control.hpp"
#include "runtime/executor/snapshots/shard_tables.hpp"
#include "runtime/memory/frozen_memory.hpp"
#include "runtime/ring/byte_ring.hpp"

namespace lockstep {

class Executor;
struct Shard;

/// Returns the tables of the executor's shards, indexed by shard number. Call between batches.
[[nodiscard]] std::vector<SavedTables> save_tables(Executor& executor);

struct CaptureFrame {
  enum class Kind : std::uint32_t { begin, shard, arena, pages, end };
  Kind kind = Kind::end;
  /// For Kind::arena, the type of the actor that owns the arena. 0 means the shard's tables, which come first.
  std::uint32_t actor_type = 0;
  std::uint64_t key = 0;          ///< Batch index for Kind::begin, shard id for Kind::shard, actor key for Kind::arena.
  std::uint64_t image_bytes = 0;  ///< For Kind::arena, the used size of the arena.
  std::uint64_t tables_digest = 0;  ///< Set only for Kind::shard.
  Digest effects;                   ///< Hash of the shard's effects. Set only for Kind::shard.
  // For Kind::arena and Kind::pages, pages fill the rest of the frame. Only the last page of an arena may be short.
};
static_assert(sizeof(CaptureFrame) == 48);

class SnapshotCapture {
 public:
  static constexpr std::size_t pages_per_frame = 16;

  struct Options {
    /// Memory for copies of state that changes before it is written to the snapshot.
    std::uint64_t quota_bytes = 64U << 20U;
    bool quota_grows = false;            ///< If true, the quota is at least a quarter of the executor's state size.
    std::size_t ring_bytes = 4U << 20U;  ///< Size of the ring to the SnapshotAgent; must fit at least four frames.
    /// After a short poll, capture() sends at most this many pages of data, in at most this many frames.
    std::size_t pages_per_poll = 64;
    std::size_t frames_per_poll = 1024;
  };

  SnapshotCapture(SnapshotControl& control, const Options& options);
  SnapshotCapture(const SnapshotCapture&) = delete;
  SnapshotCapture& operator=(const SnapshotCapture&) = delete;

  /// Starts a snapshot of the state after the executor's latest batch, whose handlers must all have run. `executor`
  /// must outlive the capture.
  void begin(Executor& executor);
  /// Begins a forced snapshot, and queues the next part of the current one. Returns the number of frames queued. Call
  /// between handlers, also during a batch: another executor that this one waits for may itself wait for the snapshot.
  int capture(Executor& executor, const Now& now) {
    if (take_forced()) begin(executor);
    return active() ? put_frames(executor, now.steady_ns) : 0;
  }
  [[nodiscard]] bool active() const { return step_ != Step::idle; }
  /// Returns true if the next batch must wait until more of the snapshot is written.
  [[nodiscard]] bool is_behind() const { return active() && (owed_ns_ != 0 || pool_.used_bytes > allowed_bytes()); }
  /// Returns true if an immediate snapshot has been requested. Does not consume the request. Thread-safe.
  [[nodiscard]] bool is_forced() const {
    return control_.forced.load(std::memory_order_relaxed) != forced_.load(std::memory_order_relaxed);
  }

  [[nodiscard]] SnapshotControl& control() { return control_; }
  [[nodiscard]] ByteRing& ring() { return ring_; }

 private:
  enum class Step : std::uint8_t { idle, begin, shard, arena, pages, end };
  /// The state of one shard at the start of the snapshot.
  struct Part {
    Part(Shard& shard, SavedTables saved, CopyPool& pool);
    std::uint32_t number;
    Digest effects;
    SavedTables tables;
    std::span<const std::byte> unsent_tables;
    FrozenMemory memory;
  };

  /// Returns true, once per request, if a snapshot must start now instead of at the next checkpoint. Such a request is
  /// made when a full disk keeps the journal from reaching that checkpoint.
  [[nodiscard]] bool take_forced() {
    const std::uint64_t forced = control_.forced.load(std::memory_order_acquire);
    return is_forced() && forced_.exchange(forced, std::memory_order_relaxed) != forced;
  }
  [[nodiscard]] std::uint64_t allowed_bytes() const;
  [[nodiscard]] std::int64_t measure_poll(const Executor& executor, std::int64_t now_ns);
  int put_frames(const Executor& executor, std::int64_t now_ns);
  [[nodiscard]] bool advance();
  [[nodiscard]] bool put(const CaptureFrame& frame, Step next);
  [[nodiscard]] bool put_pages();
  void stop_capture();

  SnapshotControl& control_;
  Options options_;
  CopyPool pool_;
  ByteRing ring_;

  Step step_ = Step::idle;
  std::uint64_t batch_ = 0;
  std::uint64_t quota_bytes_ = 0;
  // Number of requests for an immediate snapshot (control_.forced) that take_forced() has consumed. Relaxed, because it
  // publishes no other data.
  std::atomic<std::uint64_t> forced_ = 0;
  std::deque<Part> parts_;                    // The shards that have not been sent completely, in order.
  std::uint64_t sent_bytes_ = 0;              // Bytes of state sent by the current capture() call.
  std::optional<std::int64_t> polled_at_ns_;  // The time of this snapshot's previous capture() call.
  std::uint64_t polled_progress_ = 0;         // Executor::progress() at that call.
  std::int64_t owed_ns_ = 0;                  // How long the next batch must still wait.
};

}  // namespace lockstep
