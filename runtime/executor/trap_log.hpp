// SPDX-License-Identifier: Apache-2.0
#pragma once

/// Writes traps to the node's log at a bounded rate. The first trap of a group is logged in full. Later traps of the
/// group are counted, and the count is logged when the group expires. Two traps are in the same group if they have the
/// same site (kind, actor type and message type) and their texts differ only in digits. The number of groups per site
/// is limited, so that one site with many different texts cannot use all groups and suppress the traps of other sites.
///
/// Each executor uses its own sink, which never blocks or allocates. One other thread writes the lines.

#include <array>
#include <atomic>
#include <cstdint>
#include <optional>
#include <string>
#include <vector>

#include "runtime/core/periodic_thread.hpp"
#include "runtime/executor/trap_reporter.hpp"

namespace lockstep {

class TrapLog {
 public:
  static constexpr std::int64_t group_lifetime_ms = 10'000;
  static constexpr std::size_t groups_per_site = 4;
  static constexpr std::size_t groups_per_executor = 128;

  explicit TrapLog(std::uint32_t executors) : sinks_(executors) {}
  ~TrapLog();

  [[nodiscard]] TrapSink& sink(std::uint32_t executor) { return sinks_[executor]; }
  /// Starts a thread that logs the results of take_lines(). The destructor logs the remaining counts and joins it.
  void start();
  /// Returns the log lines to write at the monotonic time `now_ms`. After start(), only the logging thread may call it.
  [[nodiscard]] std::vector<std::string> take_lines(std::int64_t now_ms);

 private:
  struct Group {
    /// Number of similar handler failures, or 0 if the group is free. The executor raises it; take_lines() resets it.
    std::atomic<std::uint64_t> traps{0};
    std::uint64_t site = 0;                 // Hash of the failure kind, actor type and message type. Executor only.
    std::uint64_t text = 0;                 // Hash of the error text without its digits. Executor only.
    std::optional<LogLine> line;            // The first failure. The executor writes it only while `traps` is 0.
    std::optional<std::int64_t> logged_ms;  // When `line` was logged. Used only by take_lines().

    [[nodiscard]] bool count_if_in_use();
  };
  struct Sink final : TrapSink {
    void on_trap(const TrapReport& report) override;

    std::array<Group, groups_per_executor> groups;
    std::atomic<std::uint64_t> without_group{0};  // Traps that were not logged because `groups` had no room for them.
  };

  void log_after(std::int64_t elapsed_ms);

  std::vector<Sink> sinks_;
  std::int64_t now_ms_ = 0;
  std::optional<PeriodicThread> thread_;
};

}  // namespace lockstep
