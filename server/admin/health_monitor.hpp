// SPDX-License-Identifier: Apache-2.0
#pragma once

/// Collects the evidence for the conditions of a serving node (runtime/core/conditions.hpp), and tells the client I/O
/// threads what follows for their clients.
///
/// The first client I/O thread polls the monitor. symptoms() is thread-safe and does not depend on that thread.

#include <atomic>
#include <cstdint>
#include <functional>
#include <memory>
#include <mutex>
#include <string>
#include <utility>
#include <vector>

#include "runtime/core/conditions.hpp"
#include "runtime/core/runner.hpp"
#include "runtime/core/stall_timer.hpp"
#include "server/admin/traffic_history.hpp"
#include "server/startup/commit_log.hpp"

namespace lockstep {

class HealthMonitor final : public Agent {
 public:
  /// The first entries of `runners` must be the client I/O threads. All arguments must outlive the monitor.
  HealthMonitor(const NodeEnvironment& env, LocalReplica& replica, CommitLog& commit_log,
                const std::vector<std::unique_ptr<Runner>>& runners,
                const std::vector<std::unique_ptr<Perimeter>>& perimeters)
      : env_(env), replica_(replica), log_(commit_log), runners_(runners), perimeters_(perimeters) {}

  /// Checks the node's progress periodically. Logs the start and end of each stall (see is_stalled()).
  int do_work(const Now& now) override;
  [[nodiscard]] std::int64_t deadline_ns() const override { return next_sample_ns_; }
  [[nodiscard]] bool may_have_work() const override { return false; }

  [[nodiscard]] const TrafficHistory& traffic() const { return traffic_; }
  /// Returns the CPU time of the polls of the thread that runs Raft.
  [[nodiscard]] const PollMeter& raft_polls() const { return runners_.front()->polls(); }
  /// Sets a thread-safe function that is true while a credential or certificate cannot be loaded. Call before
  /// do_work().
  void watch_credentials(std::function<bool()> are_stale) { are_credentials_stale_ = std::move(are_stale); }
  void note_stopping();
  [[nodiscard]] Symptoms symptoms();
  /// Returns true if the disk, the executors or a client I/O thread has stalled. A full disk does not count.
  [[nodiscard]] bool is_stalled();
  /// Read it with relaxed order.
  [[nodiscard]] const std::atomic<Outage>& outage() const { return outage_; }

 private:
  // These functions require mutex_.
  void sample();
  void watch_stall();
  void watch_full_memory();
  [[nodiscard]] std::uint64_t missing_snapshot() const;
  [[nodiscard]] bool has_unusable_snapshot() const;
  void replace_missing_snapshot();
  void publish_outage();
  [[nodiscard]] bool is_journal_blocked();
  [[nodiscard]] bool is_behind(const Symptoms& symptoms);
  [[nodiscard]] bool has_long_lacked_leader();
  [[nodiscard]] std::uint64_t election_patience_ms() const;

  [[nodiscard]] Symptoms service_symptoms() const;
  void add_hang(Symptoms& symptoms) const;
  void add_replication_symptoms(Symptoms& symptoms) const;
  [[nodiscard]] std::string find_stuck_thread(std::uint64_t limit_ms) const;
  [[nodiscard]] std::string with_running_handler(const char* problem) const;
  [[nodiscard]] std::string find_stall() const;

  // These do not.
  void add_member_symptoms(Symptoms& symptoms) const;
  void add_host_symptoms(Symptoms& symptoms) const;
  void add_program_symptoms(Symptoms& symptoms) const;

  const NodeEnvironment& env_;
  LocalReplica& replica_;
  CommitLog& log_;
  const std::vector<std::unique_ptr<Runner>>& runners_;
  const std::vector<std::unique_ptr<Perimeter>>& perimeters_;
  std::function<bool()> are_credentials_stale_ = [] { return false; };
  TrafficHistory traffic_;
  std::int64_t next_sample_ns_ = 0;
  bool was_stalled_ = false;
  std::atomic<Outage> outage_{};

  std::mutex mutex_;  // Guards the fields below.
  std::int64_t now_ns_ = 0;
  bool is_stopping_ = false;
  StallTimer disk_;
  StallTimer full_disk_;
  StallTimer unhealthy_;
  StallTimer leaderless_;
  StallTimer batches_;
  StallTimer handlers_;  // Time since an executor last did any work, including time spent idle.
};

}  // namespace lockstep
