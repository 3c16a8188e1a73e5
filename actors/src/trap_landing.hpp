// SPDX-License-Identifier: Apache-2.0
#pragma once

#include <cxxabi.h>
#include <setjmp.h>

#include <atomic>

namespace lockstep {

/// The exceptions that a thread is handling or throwing. A jump out of a `catch` block or out of a destructor would
/// leave them visible to later handlers. Source: Itanium C++ ABI, Exception Handling, section 2.2.2.
class ExceptionState {
 public:
  /// Saves the state of this thread.
  ExceptionState() : saved_(current()) {}

  /// Ends the exceptions that have begun since the constructor ran. Call after a jump.
  void restore() const {
    while (current().caught != saved_.caught) abi::__cxa_end_catch();
    current().uncaught = saved_.uncaught;
  }

 private:
  struct Globals {
    void* caught;
    unsigned uncaught;
  };
  static Globals& current() {
    static constinit thread_local Globals* globals = nullptr;  // Saves two calls into shared libraries for each batch.
    if (globals == nullptr) globals = reinterpret_cast<Globals*>(abi::__cxa_get_globals());
    return *globals;
  }

  Globals saved_;
};

/// While a TrapLanding exists, a null dereference, a failed assert() or an abort() on this thread sets
/// detail::pending_trap() and jumps to `landing`. The jump runs no destructors, but it ends the TrapLanding.
/// runtime/crash/crash_handler.hpp makes the jump.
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

/// Calls `code`. Returns false if a null dereference, a failed assert() or an abort() ended it.
template <class Code>
[[nodiscard]] bool run_with_landing(const Code& code) {
  sigjmp_buf buffer;
  const ExceptionState exceptions;
  if (sigsetjmp(buffer, 0) != 0) {
    exceptions.restore();
    return false;
  }
  const TrapLanding landing(buffer);
  code();
  return true;
}

}  // namespace lockstep
