// SPDX-License-Identifier: Apache-2.0
#pragma once

/// Runs the queries that read any actor (GlobalQuery in lockstep/query.hpp). Such a query runs on the executor that
/// owns its target, and reads the memory of the other executors directly. A QueryRendezvous first stops all executors
/// after the same batch. A single executor needs no rendezvous, and an application without global queries has neither
/// object.

#include <atomic>
#include <cstdint>
#include <deque>
#include <mutex>
#include <optional>
#include <vector>

#include "lockstep/query.hpp"
#include "runtime/core/genesis.hpp"
#include "runtime/core/placement.hpp"
#include "runtime/executor/handlers/actor_reader.hpp"

namespace lockstep {

class ActorHost;

/// Finds the actors of all executors. One query at a time may use it, while no executor changes its actors.
///
/// No handler runs during a global query. Queries therefore run in short turns, between which batches execute.
class ActorDirectory final : public detail::QuerySource {
 public:
  ActorDirectory(const Genesis& genesis, const Placement& placement)
      : shards_(genesis.shards),
        placement_(placement),
        hosts_(placement.executors()),
        reader_(genesis.handler_write_bytes) {}
  void add(std::uint32_t executor, ActorHost& host) { hosts_[executor] = &host; }

  void begin_turn() { turn_queries_ = turn_reads_ = 0; }
  /// Counts a query. Returns false if the turn is over.
  [[nodiscard]] bool admit_query() {
    constexpr std::uint64_t max_queries = 8;
    constexpr std::uint64_t max_reads = 1000;
    return turn_reads_ < max_reads && ++turn_queries_ <= max_queries;
  }
  [[nodiscard]] bool is_turn_used() const { return turn_queries_ != 0; }

  // After a slow turn, the next one waits for as long, unless there is no new batch. Writes thus keep half of the time.
  // Any executor may call these two functions at any time.

  /// Reports a turn that ran after `batch`.
  void delay_next_turn(std::int64_t began_ns, std::int64_t ended_ns, std::uint64_t batch);
  [[nodiscard]] bool is_turn_due(std::int64_t now_ns, std::uint64_t last_sealed_batch) const {
    return now_ns >= next_turn_ns_.load(std::memory_order_relaxed) ||
           last_sealed_batch <= turn_batch_.load(std::memory_order_relaxed);
  }

  const std::byte* open(const Address& actor) override;
  void close() override { reader_.close(); }
  [[nodiscard]] const Arena& last_opened() const { return reader_.arena(); }
  const Address* next(const Address& from, bool is_inclusive) const override;
  std::string_view next(detail::IndexId index, std::string_view from, bool is_inclusive) const override;
  /// Returns a time that is no later than the deadline of any timer.
  [[nodiscard]] std::int64_t earliest_deadline_ns() const;

 private:
  std::uint32_t shards_;
  const Placement& placement_;
  std::vector<ActorHost*> hosts_;
  std::uint64_t turn_queries_ = 0;
  mutable std::uint64_t turn_reads_ = 0;  // Actors that the queries of this turn have opened or listed.
  // Relaxed, because a stale value or a lost update only moves one turn.
  std::atomic<std::int64_t> next_turn_ns_ = 0;
  std::atomic<std::uint64_t> turn_batch_ = 0;
  ActorReader reader_;
};

/// Executors that have a global query take turns. For each turn, all executors stop after the latest batch that any of
/// them has started. Stopping earlier could deadlock, because executors wait for each other within a batch.
///
/// Thread-safe. While no executor waits for a turn, the only cost is is_requested().
class QueryRendezvous {
 public:
  explicit QueryRendezvous(std::uint32_t executors) : stopped_after_(executors) {}

  /// Relaxed, because an executor that misses the change counts as running.
  [[nodiscard]] bool is_requested() const { return is_requested_.load(std::memory_order_relaxed); }
  /// Asks for a turn. Returns false if the executor is already waiting for one.
  bool request(std::uint32_t executor);
  /// Returns true if the executor must not touch its actors, except while it holds memory_mutex().
  [[nodiscard]] bool is_stopped(std::uint32_t executor) const;

  struct Order {
    enum class Kind { run, stop, query };
    Kind kind = Kind::run;
    std::uint64_t last_batch = UINT64_MAX;  ///< The last batch that the executor may run.
  };
  /// Reports the latest batch that an executor has started, and returns what it must do. After `query`, call release().
  [[nodiscard]] Order arrive(std::uint32_t executor, std::uint64_t started_batch, bool has_finished);
  void release();

  /// Held during a turn. A stopped executor holds it to advance a snapshot, which a running executor may wait for.
  [[nodiscard]] std::mutex& memory_mutex() { return memory_mutex_; }

 private:
  std::atomic<bool> is_requested_ = false;
  std::mutex memory_mutex_;
  mutable std::mutex mutex_;  // Guards the following members.
  std::deque<std::uint32_t> turns_;
  std::uint64_t last_batch_ = 0;
  std::vector<std::optional<std::uint64_t>> stopped_after_;  // By executor, for the current turn.
};

}  // namespace lockstep
