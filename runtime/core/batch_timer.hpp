// SPDX-License-Identifier: Apache-2.0
#pragma once

/// Measures how long batches take to commit and to execute, by watching the last committed and last executed batch
/// indexes in the BatchPool. Runs on the sequencer's thread, and is polled after the component that commits batches.
/// Any thread may read the histograms.

#include <algorithm>
#include <cstdint>
#include <vector>

#include "base/metrics.hpp"
#include "runtime/core/agent.hpp"
#include "runtime/core/batch_pool.hpp"

namespace lockstep {

class BatchTimer final : public Agent {
 public:
  explicit BatchTimer(BatchPool& pool)
      : pool_(pool),
        since_ns_(std::size_t{2} * pool.buffers()),
        sealed_(pool.committed().read()),
        committed_(sealed_),
        executed_(sealed_) {}

  int do_work(const Now& now) override {
    if (sealed_ != pool_.sealed() || committed_ != pool_.committed().read() || executed_ != committed_) measure(now);
    return 0;
  }
  /// The sequencer has this thread woken after each batch.
  [[nodiscard]] bool may_have_work() const override { return false; }

  [[nodiscard]] const LatencyHistogram& commit_latency() const { return commit_; }
  [[nodiscard]] const LatencyHistogram& execution_latency() const { return execution_; }

 private:
  [[gnu::noinline, gnu::flatten]] void measure(const Now& now) {
    const std::uint64_t sealed = pool_.sealed();
    sealed_ = std::min(sealed_, sealed);  // A new leader may have truncated the log.
    while (sealed_ < sealed) since_ns(++sealed_) = now.steady_ns;
    advance(committed_, pool_.committed().read(), now.steady_ns, commit_);
    if (executed_ < committed_)
      advance(executed_, pool_.executed_by_all(), std::max(now.steady_ns, now.executed_ns), execution_);
  }
  std::int64_t& since_ns(std::uint64_t index) { return since_ns_[index & (since_ns_.size() - 1)]; }
  void advance(std::uint64_t& cursor, std::uint64_t end, std::int64_t now_ns, LatencyHistogram& latency) {
    while (cursor < end) {
      latency.add(now_ns - since_ns(++cursor));
      since_ns(cursor) = now_ns;
    }
  }

  BatchPool& pool_;
  // For each unexecuted batch, the time at which it entered its current stage: waiting for commit or for execution.
  std::vector<std::int64_t> since_ns_;
  std::uint64_t sealed_;
  std::uint64_t committed_;
  std::uint64_t executed_;
  LatencyHistogram commit_;
  LatencyHistogram execution_;
};

}  // namespace lockstep
