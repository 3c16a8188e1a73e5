// SPDX-License-Identifier: Apache-2.0
#pragma once

/// Feeds committed batches to an executor and serves queries between them. Advances the `executed` cursor after each
/// batch so that its buffer can be reused. Single-threaded.

#include <algorithm>
#include <atomic>
#include <cstdint>

#include "runtime/core/agent.hpp"
#include "runtime/core/batch_pool.hpp"
#include "runtime/executor/executor.hpp"

namespace lockstep {

class ExecutorAgent final : public Agent {
 public:
  ExecutorAgent(Executor& executor, BatchPool& pool, std::uint32_t index)
      : executor_(executor), pool_(pool), index_(index), executed_(pool.executed(index).read()) {}

  [[nodiscard]] std::string_view name() const override { return "executor"; }
  int do_work(const Now& now) override;
  [[nodiscard]] bool may_have_work() const override;
  [[nodiscard]] std::int64_t deadline_ns() const override {
    return std::min(executor_.streams().deadline_ns(), next_scrub_ns());
  }
  /// Returns the number of batches that had to wait for a snapshot. Thread-safe.
  [[nodiscard]] std::uint64_t delayed_batches() const { return delayed_batches_.value(); }

 private:
  /// Limits the batches executed per poll, so that other components on the same thread are not starved.
  static constexpr int batches_per_poll = 4;
  int execute(const Now& now);
  /// Returns the time of the next check for memory corruption. The checks pause while queries are stopped, because
  /// another thread may then be hashing the state.
  [[nodiscard]] std::int64_t next_scrub_ns() const {
    return executor_.has_stopped_queries() ? INT64_MAX : executor_.scrubber().deadline_ns();
  }

  Executor& executor_;
  BatchPool& pool_;
  std::uint32_t index_;
  std::uint64_t executed_;
  // Value of executed_ when a batch last waited for a snapshot. Used to count each delayed batch only once.
  std::uint64_t delayed_ = 0;
  Counter delayed_batches_;
  std::atomic<bool> is_blocked_ = false;  // Relaxed: see Agent::may_have_work().
};

}  // namespace lockstep
