// SPDX-License-Identifier: Apache-2.0
#pragma once

/// StatusPublisher copies the replicator's state for other threads. The const methods are thread-safe.

#include <atomic>
#include <cstdint>
#include <mutex>
#include <optional>
#include <vector>

#include "base/metrics.hpp"
#include "cluster/consensus/engine.hpp"
#include "cluster/context.hpp"
#include "cluster/membership/membership_history.hpp"
#include "cluster/progress_monitor.hpp"
#include "cluster/snapshot/snapshot_fetch.hpp"

namespace lockstep::cluster {

// Cluster metrics for /metrics. Only the leader reports replication lag. Thread-safe.

/// Counters that the replicator's thread updates.
struct ReplicatorCounters {
  Counter leaders_total;  ///< Number of terms in which this member saw a leader.
  Counter losses_total;   ///< Number of times this member found that it had lost acknowledged batches.
};

struct MemberFacts {
  consensus::NodeId self = 0;
  consensus::Status status;
  bool accepts_requests = false;  ///< The member is the leader and serves clients.
  bool is_fenced = false;         ///< The member's state has diverged.
  MembershipView members;
  std::uint64_t leaders_total = 0;
};

void add_member_samples(const MemberFacts& facts, std::vector<Sample>& all);

class StatusPublisher {
 public:
  explicit StatusPublisher(Context& context) : context_(context) {}

  void publish(std::uint64_t now_ms, const std::optional<FetchProgress>& download, const MemberHealth& verdict);
  /// Checks whether the journal has run out of disk space, updates lacks_space() and logs each change.
  void watch_space();

  [[nodiscard]] consensus::Status status() const;
  [[nodiscard]] MemberHealth health() const;
  [[nodiscard]] MembershipView members() const;
  [[nodiscard]] std::optional<FetchProgress> fetching() const;
  [[nodiscard]] bool lacks_space() const { return lacks_space_.load(std::memory_order_relaxed); }
  [[nodiscard]] const ReplicatorCounters& counters() const { return counters_; }

 private:
  Context& context_;
  consensus::Term led_term_ = 0;       ///< Last term with a known leader. Used to count leader changes.
  std::uint64_t next_refresh_ms_ = 0;  ///< Next refresh of members_.
  ReplicatorCounters counters_;
  std::atomic<bool> lacks_space_{false};  // Relaxed: publishes no other data.

  mutable std::mutex mutex_;  // Guards the members below.
  consensus::Status status_;
  MemberHealth health_;
  MembershipView members_;
  std::optional<FetchProgress> fetching_;
};

}  // namespace lockstep::cluster
