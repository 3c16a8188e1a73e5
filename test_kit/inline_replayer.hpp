// SPDX-License-Identifier: Apache-2.0
#pragma once

/// Runs the production executors round-robin on the calling thread, for the test kit and tests. Uses no clock or I/O.

#include <cstdint>
#include <memory>
#include <span>
#include <vector>

#include "journal/format/batch.hpp"
#include "journal/format/skip.hpp"
#include "journal/snapshot/snapshot_reader.hpp"
#include "lockstep/application.hpp"
#include "runtime/core/checkpoint.hpp"
#include "runtime/core/genesis.hpp"
#include "runtime/core/next_due.hpp"
#include "runtime/core/placement.hpp"
#include "runtime/executor/host_handle.hpp"
#include "runtime/executor/sessions/reply_store.hpp"
#include "runtime/executor/snapshots/shard_tables.hpp"
#include "runtime/ring/byte_ring.hpp"

namespace lockstep {

class ActorDirectory;
class Executor;
class MessageRings;
class QueryServer;
class TrapSink;

class InlineReplayer {
 public:
  struct Options {
    std::uint32_t executors = 1;
    std::size_t message_ring_bytes = 64U << 10U;  ///< Capacity of each ring between two executors.
    ByteRing* replies = nullptr;                  ///< Receives ReplyFrames; null drops them.
    ByteRing* queries = nullptr;                  ///< Supplies QueryFrames; requires a single executor.
    LogSink* log = nullptr;                       ///< Receives Context::log() output; may be null.
    TrapSink* traps = nullptr;                    ///< Receives every trap; may be null.
    std::vector<Skip> skips = {};
  };

  InlineReplayer(const Application& application, const Genesis& genesis, const Options& options);
  ~InlineReplayer();

  /// Loads a verified snapshot that has the same genesis. Call before the first batch.
  [[nodiscard]] Result<void> restore(SnapshotReader& snapshot);

  /// A copy of the state of a single executor, between two batches. It is much cheaper than a snapshot of a small
  /// state.
  struct SavedState {
    struct SavedActor {
      std::uint32_t shard;
      ShortAddress address;
      std::vector<std::byte> image;
    };
    JournalPosition position;
    std::vector<SavedTables> tables;
    std::vector<Digest> effects;  ///< By shard, like `tables`.
    std::vector<SavedActor> actors;
  };
  [[nodiscard]] SavedState save(const JournalPosition& position);
  [[nodiscard]] Result<void> restore(const SavedState& saved);

  /// Runs one batch to completion. Calls `drain` between steps; it must free space in the reply ring.
  template <class Drain>
  void run(const BatchView& batch, Drain&& drain) {
    while (!poll_once(batch)) drain();
  }
  /// Runs one batch to completion. Use this overload if replies are not collected in a ring.
  void run(const BatchView& batch) {
    run(batch, [] {});
  }

  [[nodiscard]] std::span<const std::unique_ptr<Executor>> all_executors() { return executors_; }
  [[nodiscard]] HostHandle host(std::uint32_t executor);
  [[nodiscard]] QueryServer& query_server(std::uint32_t executor) { return *query_servers_[executor]; }
  /// Returns the checkpoints so far, in order.
  [[nodiscard]] const std::vector<Checkpoint>& checkpoints() const { return checkpoints_; }
  /// Computes the state hashes after the last executed batch, even if no periodic hash is due there.
  [[nodiscard]] Checkpoint end();
  /// Returns the earliest time at which any executor has a timer or deferred message to run.
  [[nodiscard]] std::int64_t next_due_ns() const;

 private:
  [[nodiscard]] bool poll_once(const BatchView& batch);

  std::uint32_t shards_;
  Digest genesis_;
  Placement placement_;
  SharedReplyStore reply_store_;
  std::unique_ptr<MessageRings> message_rings_;
  CheckpointCollector collector_;
  std::vector<NextDue> due_;
  std::unique_ptr<ActorDirectory> directory_;
  std::vector<std::unique_ptr<Executor>> executors_;
  std::vector<std::unique_ptr<QueryServer>> query_servers_;
  std::vector<bool> done_;
  BatchHeader last_;
  std::vector<Checkpoint> checkpoints_;
};

}  // namespace lockstep
