// SPDX-License-Identifier: Apache-2.0
#pragma once

/// Keeps a node below the memory limit of its cgroup or host, at which the kernel would kill it.
///
///     0 ─────────────── warning ───── write limit ──────────── safe ─────── limit
///                       80% of the    requests are rejected;   a greedy handler
///                       write limit   an upgrade must fit      or command is stopped
///
/// The gap above the write limit is for what a node allocates without a new request: the batches in flight, a container
/// that doubles, and a snapshot's copy of the stored replies. The limit may change while the node runs.

#include <atomic>
#include <cstdint>
#include <functional>
#include <string_view>
#include <utility>

#include "base/error.hpp"
#include "base/host_limits.hpp"

namespace lockstep {

struct MemoryBudget {
  MemoryUse use;
  std::uint64_t reserved_bytes = 0;    ///< The part of the gap that depends on the state.
  std::uint64_t user_reply_bytes = 0;  ///< The stored replies of users. They are both used and reserved.

  [[nodiscard]] std::uint64_t write_limit_bytes() const;
  /// Returns the memory that is left below the write limit.
  [[nodiscard]] std::uint64_t spare_bytes() const;
  /// Returns the size at which the stored replies of users, with a snapshot's copy, take half of the memory that would
  /// be spare without them. It is at least 1 MiB.
  [[nodiscard]] std::uint64_t user_reply_limit_bytes() const;
  /// Fails with ErrorCode::full unless `bytes` are spare. `purpose` is the subject of the error.
  [[nodiscard]] Result<void> require(std::uint64_t bytes, std::string_view purpose) const;
};

class MemoryMonitor {
 public:
  static constexpr std::int64_t poll_interval_ms = 10;

  /// `measure` must be thread-safe.
  explicit MemoryMonitor(std::function<MemoryBudget()> measure) : measure_(std::move(measure)) {}

  /// Measures if that is due, and logs each change of level. Call from one thread, which may block.
  void poll(std::int64_t now_ns);
  /// Measures now. Thread-safe, and may block.
  [[nodiscard]] MemoryBudget budget() const { return measure_(); }
  /// Returns true from when the use reaches the write limit until it is clearly lower. Thread-safe.
  [[nodiscard]] bool is_full() const { return is_full_.load(std::memory_order_relaxed); }
  /// Returns MemoryBudget::user_reply_limit_bytes() as of the last poll. Thread-safe.
  [[nodiscard]] std::uint64_t user_reply_limit_bytes() const {
    return user_reply_limit_bytes_.load(std::memory_order_relaxed);
  }

 private:
  std::function<MemoryBudget()> measure_;
  std::int64_t next_poll_ns_ = 0;
  bool is_low_ = false;
  std::atomic<bool> is_full_{false};                               // Relaxed: it publishes no data.
  std::atomic<std::uint64_t> user_reply_limit_bytes_{UINT64_MAX};  // Likewise.
};

/// Makes this process end instead of a node in its cgroup if memory runs out. The kernel kills this process first. If
/// the kernel would kill a node with it (memory.oom.group, as on Kubernetes), a thread exits with status 7 before that
/// can happen.
void yield_memory_to_nodes();

}  // namespace lockstep
