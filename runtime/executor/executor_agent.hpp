// SPDX-License-Identifier: Apache-2.0
#pragma once

/// Feeds committed batches to an executor and serves queries between them. Advances the `executed` cursor after each
/// batch so that its buffer can be reused. Single-threaded.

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

 private:
  /// Limits the batches executed per poll, so that other components on the same thread are not starved.
  static constexpr int batches_per_poll = 4;

  Executor& executor_;
  BatchPool& pool_;
  std::uint32_t index_;
  std::uint64_t executed_;
};

}  // namespace lockstep
