// SPDX-License-Identifier: Apache-2.0
#pragma once

/// Records the sequence number that an executor is running, in memory that survives a process crash (see
/// crash_markers.hpp). Costs three plain stores per handler call. The executor thread writes; any thread may read.
///
///      0     8          16       128
///     +-----+----------+--------+
///     | seq | handlers | zeroes |
///     +-----+----------+--------+

#include <atomic>
#include <cstddef>
#include <cstdint>

namespace lockstep {

struct alignas(128) CrashMarker {
  std::atomic<std::uint64_t> seq{0};       ///< Sequence number being executed, or 0 between handler calls.
  std::atomic<std::uint64_t> handlers{0};  ///< Completed handler calls.

  // Relaxed ordering suffices: stores are visible in program order after a crash, and the watchdog only checks for
  // progress. The fences prevent compiler reordering.
  void enter(std::uint64_t cause_seq) {
    seq.store(cause_seq, std::memory_order_relaxed);
    std::atomic_signal_fence(std::memory_order_seq_cst);
  }
  void leave() {
    std::atomic_signal_fence(std::memory_order_seq_cst);
    seq.store(0, std::memory_order_relaxed);
    handlers.store(handlers.load(std::memory_order_relaxed) + 1, std::memory_order_relaxed);
  }
};
static_assert(sizeof(CrashMarker) == 128 && std::atomic<std::uint64_t>::is_always_lock_free);
static_assert(offsetof(CrashMarker, handlers) == 8);

}  // namespace lockstep
