// SPDX-License-Identifier: Apache-2.0
#pragma once

/// Detects, counts and reports the traps of one executor. Reporting does not allocate or affect any hash.
///
/// Executor thread only, except for count().

#include <array>
#include <cstdint>
#include <string_view>

#include "base/metrics.hpp"
#include "lockstep/application.hpp"
#include "lockstep/detail/log_sink.hpp"
#include "lockstep/trap.hpp"

namespace lockstep {

class TrapSink {
 public:
  /// Receives a trap on the executor's thread. `report` is valid only during the call.
  virtual void on_trap(const TrapReport& report) = 0;

 protected:
  ~TrapSink() = default;
};

/// Formats a report, as in "17 bank.Branch/3 trap exception in bank.Deposit: uncaught exception: amount is negative".
[[nodiscard]] LogLine trap_line(const TrapReport& report);

class TrapReporter {
 public:
  /// The handler call that trapped.
  struct Source {
    Address actor;
    std::uint32_t message_type = 0;
    std::uint64_t seq = 0;
    std::uint64_t request = 0;
    std::string_view outcome_handler = {};  ///< See TrapReport.
  };
  enum class Code : bool { handler, query };

  explicit TrapReporter(const Application& application);

  /// Runs `user_code` and returns its first trap, even if it caught the TrapError. Aborts the process if a handler
  /// throws std::bad_alloc. Treating that as a trap would make this replica diverge from replicas that have enough
  /// memory.
  template <class UserCode>
  [[nodiscard]] TrapKind guard(UserCode&& user_code, Code code = Code::handler) {
    detail::clear_trap();
    try {
      user_code();
    } catch (...) {
      note_exception(code);
    }
    return detail::pending_trap();
  }

  /// Counts a trap and passes it to the sink and to `actor_log`, which may be null. Takes the details from the
  /// thread's pending trap, and clears that trap.
  [[gnu::cold]] void report(const Source& source, TrapKind kind, LogSink* actor_log);
  /// Sets the receiver of trap reports, which may be null.
  void report_to(TrapSink* sink) { sink_ = sink; }
  void reset_counts() {
    for (Counter& counter : counts_) counter.set(0);
  }

  [[nodiscard]] std::uint64_t count(TrapKind kind) const { return counts_[row_of(kind)].value(); }
  [[nodiscard]] std::uint64_t total() const;

 private:
  [[nodiscard]] static std::size_t row_of(TrapKind kind);
  [[gnu::cold]] void note_exception(Code code);
  void note_text(const char* what);

  const Application& application_;
  TrapSink* sink_ = nullptr;
  TrapReport report_;                                                  // Reused, so that `what` keeps its capacity.
  std::array<char, TrapReport::max_what_bytes + 1> exception_text_{};  // A copy, since the exception is destroyed.
  std::array<Counter, std::size(trap_kinds)> counts_;
};

}  // namespace lockstep
