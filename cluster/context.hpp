// SPDX-License-Identifier: Apache-2.0
#pragma once

/// Context holds what the parts of the replicator share. They all run on one thread.

#include <fmt/format.h>

#include <algorithm>
#include <atomic>
#include <cstdint>
#include <utility>

#include "base/error.hpp"
#include "cluster/consensus/engine.hpp"
#include "cluster/no_op_queue.hpp"
#include "cluster/recovery/checkpoint_agreement.hpp"
#include "cluster/transport/peer_mesh.hpp"
#include "journal/write/writer.hpp"
#include "lockstep/detail/assert.hpp"
#include "runtime/core/agent.hpp"
#include "runtime/core/batch_pool.hpp"
#include "runtime/core/leadership.hpp"
#include "runtime/sequencer/cluster_clock.hpp"
#include "runtime/sequencer/sequencer.hpp"

namespace lockstep::cluster {

/// The replicator's life cycle, and the time of its current poll iteration:
///
///     starting ──▶ working ──▶ ended: failed, or waiting for the node to be reopened
///
/// The ended state is final, and the node accepts no client requests in it. Only failed(), failure() and
/// wants_reopening() are thread-safe.
class RunState {
 public:
  explicit RunState(Leadership& leadership) : leadership_(leadership) {}

  void set_time(const Now& time) {
    now_ = time;
    now_ms_ = std::max(now_ms_, static_cast<std::uint64_t>(time.steady_ns / 1'000'000));
  }
  [[nodiscard]] const Now& now() const { return now_; }
  /// Returns the monotonic time that is passed to the Raft engine.
  [[nodiscard]] std::uint64_t now_ms() const { return now_ms_; }

  void start() {
    LOCKSTEP_ASSERT(!started_, "a replicator must start only once");
    started_ = true;
  }
  /// Records the first error and ignores later ones.
  void fail_with(Error error) {
    if (failed_.load(std::memory_order_relaxed)) return;
    failure_ = std::move(error);
    failed_.store(true, std::memory_order_release);
    leadership_.sequencing.store(false, std::memory_order_relaxed);
  }
  void request_reopening() {
    wants_reopening_.store(true, std::memory_order_release);
    leadership_.sequencing.store(false, std::memory_order_relaxed);
  }

  [[nodiscard, gnu::always_inline]] bool is_working() const { return started_ && !has_ended(); }
  [[nodiscard, gnu::always_inline]] bool has_ended() const { return failed() || wants_reopening(); }
  [[nodiscard]] bool failed() const { return failed_.load(std::memory_order_acquire); }
  [[nodiscard]] bool wants_reopening() const { return wants_reopening_.load(std::memory_order_acquire); }
  /// Returns the error. Valid once failed() is true.
  [[nodiscard]] const Error& failure() const { return failure_; }

 private:
  Leadership& leadership_;
  Now now_{};
  std::uint64_t now_ms_ = 0;
  bool started_ = false;
  std::atomic<bool> wants_reopening_{false};  // Release in request_reopening(), acquire in wants_reopening().
  std::atomic<bool> failed_{false};           // Publishes failure_: release in fail_with(), acquire in failed().
  Error failure_;
};

/// The objects that a replicator drives, and its role. Referenced objects must outlive the replicator.
struct Dependencies {
  consensus::NodeId self;
  consensus::Engine& engine;
  JournalWriter& writer;
  BatchPool& pool;
  NoOpQueue& no_ops;
  Sequencer& sequencer;
  ClusterClock& clock;
  PeerMesh& peers;
  /// For blocking calls. Make them in JournalWriter::run_in_background(), unless the replicator is about to end.
  Disk& disk;
  std::string directory;
  Leadership& leadership;
  CheckpointAgreement agreement;
  SnapshotControl* snapshots = nullptr;  ///< Shared with the snapshot writer. Null disables snapshots.
  bool is_log_only = false;              ///< The member stores the log and votes, but does not apply batches.
  /// The node has no peer port, so no other node will ever read the Raft log of this run.
  bool is_standalone = false;
};

struct Context : Dependencies {
  explicit Context(Dependencies dependencies) : Dependencies(std::move(dependencies)) {}

  [[nodiscard]] bool is_sole_voter() const {
    return consensus::voter_count(engine.membership()) == 1 && consensus::is_voter(engine.membership(), self);
  }
  /// Returns true if this member leads and may append a record of its own, whether or not it accepts requests.
  [[nodiscard]] bool may_append() const {
    const consensus::Status& status = engine.status();
    return status.settled && status.transferring_to == 0 && sequencer.end().index >= status.last_index &&
           !state.has_ended();
  }
  /// Returns false if peers have asked for more file I/O than the disk has done. They repeat a request that is dropped.
  [[nodiscard]] bool may_read_for_peer() const { return writer.queued_tasks() < 256; }

  /// Stops this member, because the leader's log lacks batches that were committed here.
  void fail_after_loss(consensus::Index first, consensus::Index last) {
    lost_index = first;
    state.fail_with(
        {ErrorCode::diverged,
         fmt::format("{}: the cluster has lost committed batches {} to {}: this member executed them, but the leader's "
                     "log has other batches; other members lost unsynced writes, or a directory was erased or "
                     "restored; keep this "
                     "directory, which may hold the only copy, and see \"Lost data directory\" in the operations guide",
                     directory, first, last)});
  }

  RunState state{leadership};
  ServedBatches served;
  /// The engine of this log-only member has a real snapshot from before any divergence, which it may send to a peer.
  bool may_send_snapshot = false;
  consensus::Index lost_index = 0;  ///< Set by fail_after_loss().
  bool has_corrupt_memory = false;  ///< Set by the CorruptionResponse.
  /// The last batch that this member may treat as committed. Corrupt memory sets it.
  std::uint64_t commit_limit = UINT64_MAX;
};

}  // namespace lockstep::cluster
