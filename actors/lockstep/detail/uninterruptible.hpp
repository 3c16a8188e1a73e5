// SPDX-License-Identifier: Apache-2.0
#pragma once

/// A query that exceeds its time limit can be abandoned at any instruction. While an Uninterruptible exists, the query
/// is not abandoned. The SDK creates one while it updates a structure that outlives the query. Only this thread and its
/// signal handlers use the flag.

#include <atomic>

namespace lockstep::detail {

class Uninterruptible {
 public:
  Uninterruptible() : was_active_(is_active_) { set(true); }
  ~Uninterruptible() { set(was_active_); }
  Uninterruptible(const Uninterruptible&) = delete;
  Uninterruptible& operator=(const Uninterruptible&) = delete;

  [[nodiscard]] static bool is_active() { return is_active_; }
  /// Clears the flag after a query was abandoned without running its destructors.
  static void reset() { set(false); }

 private:
  static void set(bool active) {
    std::atomic_signal_fence(std::memory_order_seq_cst);
    is_active_ = active;
    std::atomic_signal_fence(std::memory_order_seq_cst);
  }

  static inline constinit thread_local volatile bool is_active_ = false;
  bool was_active_;
};

}  // namespace lockstep::detail
