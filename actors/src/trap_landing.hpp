// SPDX-License-Identifier: Apache-2.0
#pragma once

#include <setjmp.h>

#include <atomic>

namespace lockstep {

/// While a TrapLanding exists, a null dereference or a failed assert() on this thread sets detail::pending_trap() and
/// jumps to `landing`. The jump runs no destructors, but it ends the TrapLanding. runtime/crash/crash_handler.hpp
/// makes the jump.
class TrapLanding {
 public:
  explicit TrapLanding(sigjmp_buf& landing) { set(&landing); }
  ~TrapLanding() { set(nullptr); }
  TrapLanding(const TrapLanding&) = delete;
  TrapLanding& operator=(const TrapLanding&) = delete;

  static void set(sigjmp_buf* landing) {
    std::atomic_signal_fence(std::memory_order_seq_cst);
    current = landing;
    std::atomic_signal_fence(std::memory_order_seq_cst);
  }
  static inline constinit thread_local sigjmp_buf* current = nullptr;
};

/// Calls `code`. Returns false if a null dereference or a failed assert() ended it.
template <class Code>
[[nodiscard]] bool run_with_landing(const Code& code) {
  sigjmp_buf buffer;
  if (sigsetjmp(buffer, 0) != 0) return false;
  const TrapLanding landing(buffer);
  code();
  return true;
}

}  // namespace lockstep
