// SPDX-License-Identifier: Apache-2.0
#pragma once

/// Bounds the time and memory that crashing and looping queries can take from a node. A query changes no state and
/// runs on one node, so these limits are local, unlike Bans. Each query handler is tracked from its first failure,
/// separately for each service, for the users and for the anonymous clients. docs/reference/determinism.md ("Failed
/// queries") lists the rules.
///
/// Shared by all executors, and thread-safe. A handler that has never failed costs one atomic load per query.

#include <atomic>
#include <cstdint>
#include <ctime>
#include <map>
#include <mutex>
#include <optional>
#include <utility>
#include <vector>

#include "lockstep/address.hpp"
#include "runtime/crash/crash_marker.hpp"

namespace lockstep {

/// Returns monotonic time with a resolution of a few milliseconds. It is cheap enough to read for every query.
[[nodiscard]] inline std::int64_t coarse_now_ns() {
  timespec now{};
  clock_gettime(CLOCK_MONOTONIC_COARSE, &now);
  return now.tv_sec * 1'000'000'000 + now.tv_nsec;
}

class QueryBans {
 public:
  static constexpr std::int64_t leak_limit_bytes = 256 << 20;
  /// After a query times out, later queries of the same type get a shorter time limit for a while. That period lasts
  /// this many times as long as the failed query ran.
  static constexpr std::int64_t probation_factor = 30;

  struct Source {
    std::uint32_t handler = 0;  ///< A hash of the actor type and the message type.
    std::uint64_t connection = 0;
    Principal principal = anonymous;
  };
  struct Failure {
    std::int64_t duration_ns = 0;
    std::int64_t leaked_bytes = 0;
    /// The query ran for the whole normal time limit, not the shorter one that applies after an earlier timeout.
    bool used_full_limit = false;
  };
  /// What the caller should log about a failure.
  enum class Report { nothing, backtrace, disabled };

  /// Returns false only if `handler` has never failed. The caller can then run its queries without calling admit().
  [[nodiscard]] bool may_have_failed(std::uint32_t handler) const {
    return (failed_bits_.load(std::memory_order_relaxed) >> handler % 64 & 1U) != 0;
  }
  /// Returns the time limit for a query, or nullopt if the query must be rejected. `now_ns` is coarse_now_ns().
  [[nodiscard]] std::optional<TimeLimit> admit(const Source& source, std::int64_t now_ns);
  Report note_failure(const Source& source, const Failure& failure, std::int64_t now_ns);
  /// Returns true once note_failure() has returned Report::disabled.
  [[nodiscard]] bool has_suspended() const { return has_suspended_.load(std::memory_order_relaxed); }
  /// Returns true if so many users have failed that a handler is restricted for all users.
  [[nodiscard]] bool restricts_all_users(std::int64_t now_ns) const;

 private:
  struct Offender {
    std::uint64_t id = 0;  ///< A user, or the connection of another client.
    std::int64_t failed_ns = 0;
  };
  struct History {
    std::int64_t probation_end_ns = 0;
    /// Limits the time that failing queries can waste. Each failure adds a penalty, proportional to the query's run
    /// time, to this timestamp. The handler's queries are rejected while it is more than a few seconds in the future.
    std::int64_t penalty_end_ns = 0;
    std::int64_t next_report_ns = 0;
    std::int64_t leaked_bytes = 0;
    std::vector<Offender> offenders;  ///< The latest, oldest first.

    [[nodiscard]] bool has_many_recent_offenders(std::int64_t now_ns) const;
  };

  // Lets the queries of a handler that has never failed skip the mutex. Bit (handler % 64) is set at the handler's
  // first failure. Relaxed, because the mutex guards the data in `handlers_`.
  std::atomic<std::uint64_t> failed_bits_{0};
  std::atomic<bool> has_suspended_{false};  // Relaxed: it publishes no data.
  mutable std::mutex mutex_;
  std::map<std::pair<std::uint32_t, Principal>, History> handlers_;  // All users are under `first_user`.
};

}  // namespace lockstep
