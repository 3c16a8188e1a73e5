// SPDX-License-Identifier: Apache-2.0
#pragma once

/// Runs the queries that read any actor (GlobalQuery in lockstep/query.hpp). Such a query runs on the executor that
/// owns its target, and reads the memory of the other executors directly. A QueryBarrier first stops all executors
/// after the same batch. A single executor needs no barrier, and an application without global queries has neither
/// object.

#include <atomic>
#include <cstdint>
#include <deque>
#include <mutex>
#include <optional>
#include <vector>

#include "lockstep/query.hpp"
#include "runtime/core/genesis.hpp"

namespace lockstep {

class ActorHost;

/// Finds the actors of all executors. One query at a time may use it, while no executor changes its actors.
class ActorDirectory final : public detail::ActorSource {
 public:
  ActorDirectory(const Genesis& genesis, std::uint32_t executors)
      : shards_(genesis.shards), hosts_(executors), arena_(genesis.handler_write_bytes) {}
  void add(std::uint32_t executor, ActorHost& host) { hosts_[executor] = &host; }

  const std::byte* open(const Address& actor) override;
  void close() override;
  const Address* next(const Address& from, bool is_inclusive) const override;
  /// Returns a time that is no later than the deadline of any timer.
  [[nodiscard]] std::int64_t earliest_deadline_ns() const;

 private:
  std::uint32_t shards_;
  std::vector<ActorHost*> hosts_;
  Arena arena_;
  std::optional<QueryStep> step_;  // Not on the query's stack, which a timeout abandons.
};

/// Executors that have a global query take turns. For each turn, all executors stop after the latest batch that any of
/// them has started. Stopping earlier could deadlock, because executors wait for each other within a batch.
///
/// Thread-safe. While no executor waits for a turn, the only cost is is_raised().
class QueryBarrier {
 public:
  explicit QueryBarrier(std::uint32_t executors) : stopped_after_(executors) {}

  /// Relaxed, because an executor that misses the change counts as running.
  [[nodiscard]] bool is_raised() const { return is_raised_.load(std::memory_order_relaxed); }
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
  std::atomic<bool> is_raised_ = false;
  std::mutex memory_mutex_;
  mutable std::mutex mutex_;  // Guards the following members.
  std::deque<std::uint32_t> turns_;
  std::uint64_t last_batch_ = 0;
  std::vector<std::optional<std::uint64_t>> stopped_after_;  // By executor, for the current turn.
};

}  // namespace lockstep
