// SPDX-License-Identifier: Apache-2.0
#include "runtime/crash/query_bans.hpp"

#include <algorithm>

#include "runtime/crash/skip_policy.hpp"

namespace lockstep {
namespace {

/// To limit the executor time that failing queries can take, each query handler accumulates a penalty, in nanoseconds.
/// A failed query adds its running time, multiplied by this factor. The penalty decreases by one second every second.
constexpr std::int64_t penalty_factor = 10;
/// Above this penalty, a handler is unavailable to the offenders. Above twice this penalty, it is unavailable to their
/// whole group.
constexpr std::int64_t tolerated_penalty_ns = 2'500'000'000;
constexpr std::int64_t backtrace_interval_ns = 60'000'000'000;

constexpr std::size_t max_offenders = 64;

std::pair<std::uint32_t, Principal> group_of(const QueryBans::Source& source) {
  return {source.handler, std::min(source.principal, first_user)};
}

std::uint64_t offender_of(const QueryBans::Source& source) {
  return is_user(source.principal) ? source.principal : source.connection;
}

}  // namespace

bool QueryBans::History::has_many_recent_offenders(std::int64_t now_ns) const {
  constexpr std::int64_t hour_ns = 3'600'000'000'000;
  if (offenders.size() < users_before_last_resort) return false;

  // Leaked memory does not come back, so time stands still at the last failure.
  const std::int64_t end_ns = leaked_bytes >= leak_limit_bytes ? offenders.back().failed_ns : now_ns;
  return offenders[offenders.size() - users_before_last_resort].failed_ns > end_ns - hour_ns;
}

std::optional<TimeLimit> QueryBans::admit(const Source& source, std::int64_t now_ns) {
  const std::lock_guard guard(mutex_);
  const auto found = handlers_.find(group_of(source));
  if (found == handlers_.end()) return TimeLimit::query;

  const History& history = found->second;
  const bool has_failed = std::ranges::count(history.offenders, offender_of(source), &Offender::id) != 0;
  if (is_user(source.principal) && !has_failed && !history.has_many_recent_offenders(now_ns)) return TimeLimit::query;
  if (history.leaked_bytes >= leak_limit_bytes ||
      history.penalty_end_ns - now_ns > tolerated_penalty_ns * (has_failed ? 1 : 2))
    return std::nullopt;
  return now_ns < history.probation_end_ns ? TimeLimit::reduced_query : TimeLimit::query;
}

bool QueryBans::restricts_all_users(std::int64_t now_ns) const {
  if (failed_bits_.load(std::memory_order_relaxed) == 0) return false;

  const std::lock_guard guard(mutex_);
  return std::ranges::any_of(handlers_, [now_ns](const auto& entry) {
    const auto& [group, history] = entry;
    const bool is_restricted = history.leaked_bytes >= leak_limit_bytes || now_ns < history.probation_end_ns ||
                               history.penalty_end_ns - now_ns > tolerated_penalty_ns;
    return is_user(group.second) && is_restricted && history.has_many_recent_offenders(now_ns);
  });
}

QueryBans::Report QueryBans::note_failure(const Source& source, const Failure& failure, std::int64_t now_ns) {
  const std::lock_guard guard(mutex_);
  failed_bits_.fetch_or(std::uint64_t{1} << source.handler % 64, std::memory_order_relaxed);
  History& history = handlers_[group_of(source)];

  std::erase_if(history.offenders, [&](const Offender& each) { return each.id == offender_of(source); });
  if (history.offenders.size() == max_offenders) history.offenders.erase(history.offenders.begin());
  history.offenders.push_back({offender_of(source), now_ns});
  if (history.leaked_bytes >= leak_limit_bytes) return Report::nothing;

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
