// SPDX-License-Identifier: Apache-2.0
#pragma once

/// Answers the queries and stream reads that the client I/O threads send to one executor. They run between two batches,
/// and their replies share the executor's reply rings. The executor does not know this object.
///
/// Queries run in arrival order while they are quick. Once they have used up a TimeSlice, the
/// waiting ones are *deferred*: they move to a queue in which principals take turns, until that queue is empty.
///
/// Executor thread only, except where a function is marked as thread-safe.

#include <atomic>
#include <cstdint>
#include <span>
#include <vector>

#include "runtime/core/postponed_queries.hpp"
#include "runtime/executor/executor.hpp"
#include "runtime/queries/client_turns.hpp"
#include "runtime/queries/query_runner.hpp"
#include "runtime/queries/stream_server.hpp"

namespace lockstep {

class QueryServer {
 public:
  struct Options {
    std::vector<ByteRing*> queries = {};                 ///< Incoming queries; one ring per client I/O thread.
    ActorDirectory* directory = nullptr;                 ///< Required if the application has global queries.
    const std::atomic<std::uint64_t>* synced = nullptr;  ///< BatchPool::synced(). If null, no output waits for a sync.
    TimeSlice::Limit slice = {};
  };

  /// `executor` and the targets of the options must outlive this object.
  QueryServer(Executor& executor, const Options& options);

  /// Runs pending queries and returns their count. Does nothing during a batch. Runs global queries for one
  /// turn (see ActorDirectory), and only if `may_run_global`. If it stops at one, has_global_query() is true.
  int serve_queries(bool may_run_global = true);
  [[nodiscard]] bool has_global_query() const { return has_global_query_; }
  /// Returns true if serve_queries() has work that has_input() does not report.
  [[nodiscard]] bool has_deferred_queries() const { return !deferred_.empty(); }
  /// Serves some of the stream reads that serve_queries() has queued, and returns their count. `now_ns` is monotonic.
  int serve_streams(std::int64_t now_ns) { return streams_.has_reads() ? serve_stream_reads(now_ns) : 0; }

  /// Returns true if another thread has queued a query, or asked for queries to stop. Thread-safe.
  [[nodiscard]] bool has_input() const {
    for (const ByteRing* ring : options_.queries)
      if (ring->has_frames()) return true;
    return state_.load() == State::stopping;
  }
  /// Stops running queries while `hold` is true. They stay queued. Thread-safe.
  void hold_queries(bool hold) { state_.store(hold ? State::stopping : State::serving); }
  /// Returns true once hold_queries(true) has taken effect, which guarantees that no query is running. Thread-safe.
  [[nodiscard]] bool has_stopped() const { return state_.load() == State::stopped; }

  [[nodiscard]] QueryRunner& runner() { return runner_; }
  [[nodiscard]] const StreamServer& streams() const { return streams_; }

 private:
  enum class State : std::uint8_t { serving, stopping, stopped };

  /// Further queries wait in their rings, which passes the backpressure on.
  static constexpr std::size_t max_deferred_bytes = 16U << 20U;

  int serve_ring(ByteRing& ring, int limit, bool may_run_global, TimeSlice& slice);
  void defer_queries();
  int serve_deferred(int limit, bool may_run_global);
  [[nodiscard]] bool accept_query(std::span<const std::byte> frame, bool may_run_global);
  void run_query(const QueryFrame& query, std::int64_t next_timer_ns);
  [[nodiscard]] int prefetch_queries(ByteRing& ring);
  [[nodiscard]] bool return_query(std::span<const std::byte> frame);
  int serve_stream_reads(std::int64_t now_ns);

  Executor& executor_;
  Options options_;
  QueryRunner runner_;
  StreamServer streams_{executor_.host(), runner_, executor_.options().replies, options_.synced, options_.slice};
  std::atomic<State> state_ = State::serving;  // Sequentially consistent.
  std::vector<ByteRing*> ring_order_ = options_.queries;
  bool has_global_query_ = false;
  bool has_principals_ = false;  // Until a query has one, there is only one client, and no clock is read.
  ClientQueue<std::vector<std::byte>> deferred_;
  std::size_t deferred_bytes_ = 0;
  Delivery query_;
  LargeReplies large_replies_;
  std::vector<std::byte> returned_;  // The frame of the latest returned query, which blocked output refers to.
};

}  // namespace lockstep
