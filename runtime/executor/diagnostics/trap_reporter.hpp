// SPDX-License-Identifier: Apache-2.0
#pragma once

/// Detects, counts and reports the traps of one executor. Reporting affects no hash, and allocates only for a failed
/// save.
///
/// Executor thread only, except for count().

#include <array>
#include <atomic>
#include <cstdint>
#include <optional>
#include <span>
#include <string>
#include <string_view>
#include <utility>
#include <vector>

#include "actors/src/trap_stack.hpp"
#include "base/metrics.hpp"
#include "journal/format/invocation_id.hpp"
#include "lockstep/application.hpp"
#include "lockstep/detail/log_sink.hpp"
#include "lockstep/trap.hpp"
#include "runtime/core/periodic_thread.hpp"
#include "runtime/crash/source_finder.hpp"

namespace lockstep {

class TrapSink {
 public:
  /// Receives a trap on the executor's thread. `report` is valid only during the call.
  virtual void on_trap(const TrapReport& report) = 0;
  /// Receives the trap of a hosted object's save, which fails no handler.
  virtual void on_failed_save(const TrapReport&) {}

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
    std::string_view outcome_handler = {};    ///< See TrapReport.
    std::span<const std::byte> payload = {};  ///< The message, if it is known.
    const Source* transaction = nullptr;      ///< The first handler of the transaction, if that is another one.
    InvocationId invocation = {};             ///< See TrapReport, as for the next field.
    bool has_client = true;
    Principal principal = anonymous;
    Address sender = {};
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
  /// Passes the pending trap to the sink, as that of a hosted object's save. Does not count or clear the trap.
  [[gnu::cold]] void report_failed_save(const Address& actor, std::uint64_t seq);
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
  void name_absent_fields(const Source& source);

  const Application& application_;
  TrapSink* sink_ = nullptr;
  TrapReport report_;                                                  // Reused, so that `what` keeps its capacity.
  std::array<char, TrapReport::max_what_bytes + 1> exception_text_{};  // A copy, since the exception is destroyed.
  std::array<Counter, std::size(trap_kinds)> counts_;
};

/// Writes traps to the node's log at a bounded rate. The first trap of a group is logged in full. Later traps of the
/// group are counted, and the count is logged when the group expires. Two traps are in the same group if they have the
/// same site (kind, actor type and message type) and call stack, and their texts differ only in digits. The number of
/// groups per site is limited, so that one site with many different texts cannot use all groups and suppress the traps
/// of other sites.
///
/// Each executor uses its own sink, which never blocks or allocates. One other thread finds the source lines and writes
/// the log.
class TrapLog {
 public:
  static constexpr std::int64_t group_lifetime_ms = 10'000;
  static constexpr std::size_t groups_per_site = 4;
  static constexpr std::size_t groups_per_executor = 128;

  /// `data` is the node's directory, for the command that traces a failed invocation.
  explicit TrapLog(std::uint32_t executors, std::string data = {}) : sinks_(executors), data_(std::move(data)) {}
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
    std::uint64_t site = 0;       // Hash of the failure kind, actor type and message type. Executor only.
    std::uint64_t cause = 0;      // Hash of the call stack, and of the error text without its digits. Executor only.
    std::optional<LogLine> line;  // The first failure. The executor writes it only while `traps` is 0.
    InvocationId invocation;      // Of that failure, like the next two fields.
    CallStack stack;
    bool has_client = true;
    std::optional<std::int64_t> logged_ms;  // When `line` was logged. Used only by take_lines().

    [[nodiscard]] bool count_if_in_use();
  };
  struct Sink final : TrapSink {
    void on_trap(const TrapReport& report) override;
    void on_failed_save(const TrapReport& report) override { on_trap(report); }

    std::array<Group, groups_per_executor> groups;
    std::atomic<std::uint64_t> without_group{0};  // Traps that were not logged because `groups` had no room for them.
  };

  [[nodiscard]] std::string describe(Group& group);
  void log_after(std::int64_t elapsed_ms);

  std::vector<Sink> sinks_;
  std::string data_;
  SourceFinder sources_;
  std::int64_t now_ms_ = 0;
  std::optional<PeriodicThread> thread_;
};

}  // namespace lockstep
