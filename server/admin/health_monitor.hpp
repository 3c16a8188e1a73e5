// SPDX-License-Identifier: Apache-2.0
#pragma once

/// Decides whether a serving node is live and ready. A stalled disk or a missing quorum makes a node unready. Only a
/// fault that a restart can fix, such as a stuck thread, makes it not live.
///
/// The first client I/O thread polls the monitor. health() is thread-safe and does not depend on that thread.

#include <atomic>
#include <cstdint>
#include <memory>
#include <mutex>
#include <string>
#include <vector>

#include "runtime/core/runner.hpp"
#include "runtime/core/stall_timer.hpp"
#include "server/admin/admin_server.hpp"
#include "server/admin/traffic_history.hpp"
#include "server/startup/commit_log.hpp"

namespace lockstep {

class HealthMonitor final : public Agent {
 public:
  /// The first entries of `runners` must be the client I/O threads. All arguments must outlive the monitor.
  HealthMonitor(const NodeEnvironment& env, StateMachine& state, CommitLog& commit_log,
                const std::vector<std::unique_ptr<Runner>>& runners,
                const std::vector<std::unique_ptr<Perimeter>>& perimeters)
      : env_(env), state_(state), log_(commit_log), runners_(runners), perimeters_(perimeters) {}

  [[nodiscard]] std::string_view name() const override { return "health"; }
  /// Checks the node's progress periodically. Logs the start and end of each stall (see is_stalled()).
  int do_work(const Now& now) override;
  [[nodiscard]] std::int64_t deadline_ns() const override { return next_sample_ns_; }
  [[nodiscard]] bool may_have_work() const override { return false; }

  [[nodiscard]] const TrafficHistory& traffic() const { return traffic_; }
  /// Returns the CPU time of the polls of the thread that runs Raft.
  [[nodiscard]] const PollMeter& raft_polls() const { return runners_.front()->polls(); }
  void note_stopping();
  [[nodiscard]] Health health();
  /// Returns true if the disk, the executors or a client I/O thread has stalled. A full disk does not count.
  [[nodiscard]] bool is_stalled();
  /// True while a full disk has blocked the journal for so long that clients get errors. Read it with relaxed order.
  [[nodiscard]] const std::atomic<bool>& rejects_requests() const { return rejects_requests_; }
  /// True while this cluster member may be missing committed batches. Read it with relaxed order.
  [[nodiscard]] const std::atomic<bool>& is_behind() const { return is_behind_; }

 private:
  // These functions require mutex_.
  void sample();
  void watch_full_disk();
  void watch_full_memory();
  void watch_lag();
  [[nodiscard]] std::string find_stuck_thread(std::uint64_t limit_ms) const;
  [[nodiscard]] std::string with_running_handler(const char* problem) const;
  [[nodiscard]] std::string find_stall() const;
  [[nodiscard]] std::string why_not_live() const;
  [[nodiscard]] std::string why_not_replicating() const;

  const NodeEnvironment& env_;
  StateMachine& state_;
  CommitLog& log_;
  const std::vector<std::unique_ptr<Runner>>& runners_;
  const std::vector<std::unique_ptr<Perimeter>>& perimeters_;
  TrafficHistory traffic_;
  std::int64_t next_sample_ns_ = 0;
  bool was_stalled_ = false;
  std::atomic<bool> rejects_requests_{false};
  std::atomic<bool> is_behind_{false};

  std::mutex mutex_;  // Guards the fields below.
  std::int64_t now_ns_ = 0;
  bool is_stopping_ = false;
  StallTimer disk_;
  StallTimer full_disk_;
  StallTimer unhealthy_;
  StallTimer batches_;
  StallTimer handlers_;  // Time since an executor last did any work, including time spent idle.
};

}  // namespace lockstep
