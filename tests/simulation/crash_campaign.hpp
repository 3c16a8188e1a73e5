// SPDX-License-Identifier: Apache-2.0
#pragma once

/// Runs handlers that crash, loop and run slowly, on all members or on one, together with kills and power cuts. The
/// seed also selects the size of the cluster and the other faults.
///
/// The oracle: every reply, event and read that a client has received agrees with the final history. That history comes
/// from a replay of each member's journal. No sent message is missing from it.

#include <cstdint>
#include <string>

namespace lockstep::testing {

struct CrashStats {
  std::uint64_t results = 0;  ///< Replies, events and reads that the oracle has checked.
  std::uint64_t skipped = 0;  ///< Requests that failed as `skipped`.
  std::uint64_t crashes = 0;
  std::uint64_t repairs = 0;  ///< Halts that the operator has ended.
};

struct CrashOutcome {
  std::string broken;  ///< The violated invariant, or an empty string.
  std::string violation;
  std::string trace;
  CrashStats stats;
};

[[nodiscard]] CrashOutcome run_crash_campaign(std::uint64_t seed);

/// Sends one burst of crashing requests to `handlers` handlers, without other faults. The cluster must skip them by
/// itself. Each of several members may crash only once for each handler. A `size` of 0 selects a standalone node.
[[nodiscard]] CrashOutcome run_crash_burst(std::uint64_t seed, std::uint32_t size, std::uint32_t handlers);

/// Sends a request that may crash, and then one that is slow. Cuts the power of all members, so that they replay the
/// slow request, which now often exceeds its time limit. A `size` of 0 selects a standalone node.
[[nodiscard]] CrashOutcome run_slow_replay(std::uint64_t seed, std::uint32_t size);

/// What one of three members does while an operator confirms the skip of a request that all of them have executed.
enum class ThirdMember : std::uint8_t {
  is_connected,
  is_down,  ///< It returns at any time.
  is_fenced,
  has_no_crash,  ///< It is down, and executes the request again when it returns after the skip.
};

/// Lets an acknowledged request crash in the next replay, and confirms its skip. Only the result of that request may
/// change. No member may be fenced, unless `third` has kept the former results.
[[nodiscard]] CrashOutcome run_confirmed_skip(std::uint64_t seed, ThirdMember third);

/// The acknowledged requests that a member's journal lacks.
enum class MissedRequests : std::uint8_t {
  none,
  after_its_log,
  within_its_log,  ///< A later leader has replaced the end of that log.
};

/// Lets an acknowledged request crash in the next replay, and confirms its skip on a stopped member. The skip must
/// commit only if that member could list every request whose result may change.
[[nodiscard]] CrashOutcome run_offline_skip(std::uint64_t seed, MissedRequests missed);

/// Kills one of three members, on which no handler would crash, and then sends two crashing requests. The others must
/// skip the first by themselves. The member returns at any time during the second.
[[nodiscard]] CrashOutcome run_absent_member(std::uint64_t seed);

}  // namespace lockstep::testing
