// SPDX-License-Identifier: Apache-2.0
#pragma once

/// Applies synthetic orders to a local Book. Timestamps advance by one microsecond per message. Not thread-safe.

#include <lockstep/detail/standalone_arena.hpp>

#include <cstdint>
#include <span>
#include <vector>

#include "book.hpp"
#include "order_flow.hpp"

namespace matching {

class FlowRun {
 public:
  explicit FlowRun(std::uint64_t seed) : flow_(seed) {}
  ~FlowRun() { arena_.use(); }
  FlowRun(const FlowRun&) = delete;
  FlowRun& operator=(const FlowRun&) = delete;

  /// Applies the next message. The returned reports are valid until the next call.
  std::span<const ExecutionReport> next();
  [[nodiscard]] const Book& book() const { return book_; }

 private:
  static constexpr std::uint64_t arena_bytes = std::uint64_t{16} << 20;  // The book holds a few thousand orders.

  lockstep::StandaloneArena arena_{arena_bytes};
  OrderFlow flow_;
  Book book_;
  ReportList reports_;
  std::uint64_t messages_ = 0;
};

/// Returns the first `count` execution reports produced by the synthetic orders for `seed`.
[[nodiscard]] std::vector<ExecutionReport> execution_reports(std::uint64_t seed, std::size_t count);

}  // namespace matching
