// SPDX-License-Identifier: Apache-2.0
#include "runtime/crash/query_bans.hpp"

#include <algorithm>

namespace lockstep {
namespace {

/// To limit the executor time that failing queries can take, each query handler accumulates a penalty, in nanoseconds.
/// A failed query adds its running time, multiplied by this factor. The penalty decreases by one second every second.
constexpr std::int64_t penalty_factor = 10;
/// Above this penalty, a handler is unavailable to the connections whose queries recently failed. Above twice this
/// penalty, it is unavailable to all connections.
constexpr std::int64_t tolerated_penalty_ns = 2'500'000'000;
constexpr std::int64_t backtrace_interval_ns = 60'000'000'000;

}  // namespace

std::optional<TimeLimit> QueryBans::admit(const Source& source, std::int64_t now_ns) {
  const std::lock_guard guard(mutex_);
  const auto found = handlers_.find(source.handler);
  if (found == handlers_.end()) return TimeLimit::query;
  const History& history = found->second;
  const bool has_failed = std::ranges::count(history.connections, source.connection) != 0;
  if (history.leaked_bytes >= leak_limit_bytes ||
      history.penalty_end_ns - now_ns > tolerated_penalty_ns * (has_failed ? 1 : 2))
    return std::nullopt;
  return now_ns < history.probation_end_ns ? TimeLimit::reduced_query : TimeLimit::query;
}

QueryBans::Report QueryBans::note_failure(const Source& source, const Failure& failure, std::int64_t now_ns) {
  const std::lock_guard guard(mutex_);
  failed_bits_.fetch_or(std::uint64_t{1} << source.handler % 64, std::memory_order_relaxed);
  History& history = handlers_[source.handler];
  if (history.leaked_bytes >= leak_limit_bytes) return Report::nothing;
  history.connections[history.failures++ % history.connections.size()] = source.connection;
  if (failure.used_full_limit) {
    history.probation_end_ns = now_ns + probation_factor * failure.duration_ns;
  } else {
    history.penalty_end_ns = std::max(history.penalty_end_ns, now_ns) + penalty_factor * failure.duration_ns;
  }
  history.leaked_bytes = std::max<std::int64_t>(0, history.leaked_bytes + failure.leaked_bytes);
  if (history.leaked_bytes >= leak_limit_bytes) {
    has_suspended_.store(true, std::memory_order_relaxed);
    return Report::disabled;
  }
  if (now_ns < history.next_report_ns) return Report::nothing;
  history.next_report_ns = now_ns + backtrace_interval_ns;
  return Report::backtrace;
}

}  // namespace lockstep
