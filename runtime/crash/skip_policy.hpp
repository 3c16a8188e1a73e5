// SPDX-License-Identifier: Apache-2.0
#pragma once

/// Chooses the narrowest skip that removes the cause of a crash. The first row that applies decides:
///
///     The crash                                               The skip covers
///     ------------------------------------------------------  ---------------------------------------------
///     is in a save                                            the saves
///     is the handler's on a third actor, within a day (1)     the handler on all actors, except for sends
///     follows a request in its batch, of the 20th user (2)    the requests of that type from all users
///     follows a request in its batch                          the requests of that type from that principal
///     is in a send, or does not count (1)                     the invocation
///     is in a call, or repeats on its actor                   the handler on that actor, except for sends
///     is in a timer, an outcome or upgraded()                 the invocation, which is then stuck
///
///     (1) A crash whose request can be rejected counts only for a service, and once. After an older request of any
///         other client, a crash counts only if the ban of that client has not helped. Users can start the timers
///         of their own actors, so those count separately, as in (2), and suspend only the users' actors.
///     (2) Within an hour.
///
/// Whether a skip is safe is decided elsewhere (crash_record.hpp). Bans continues a skip beyond the end of the log.
///
/// The functions that take a Disk block. The others are pure.

#include <cstddef>
#include <cstdint>
#include <span>
#include <string>
#include <string_view>
#include <vector>

#include "journal/disk/disk.hpp"
#include "journal/format/skip.hpp"
#include "runtime/crash/crash_record.hpp"

namespace lockstep {

inline constexpr std::size_t actors_before_suspension = 3;
inline constexpr std::size_t users_before_last_resort = 20;
inline constexpr std::size_t lost_sends_before_halt = 2;

/// The client's request that led to a crash.
struct CrashCause {
  Skip::Request request = {};  ///< Zeros if there is none. A relay is no client: it speaks for all of another group.
  bool is_in_batch = false;    ///< The request is in the batch that crashed, so it can still be rejected.
};

[[nodiscard]] CrashCause find_crash_cause(Disk& disk, const std::string& directory, const InvocationInfo& invocation);

struct SkipChoice {
  Skip skip = {};                  ///< It ends with the batch that crashed. See Skip::extend_to().
  std::string_view obstacle = {};  ///< Why only an operator may make this skip. Empty if the nodes may.

  /// Returns the skip as an operator makes it.
  [[nodiscard]] Skip by_operator(const OperatorName& name = {}) const;
};

/// `earlier` has all skips of the journal, and `now_ns` is wall time.
[[nodiscard]] SkipChoice choose_skip(const Crash& crash, const CrashCause& cause, std::span<const Skip> earlier,
                                     std::int64_t now_ns);

/// Returns an operator's skip for the crash of a stopped node.
[[nodiscard]] Skip choose_stored_skip(Disk& disk, const std::string& directory, const Crash& crash);

/// Returns the skips that were made for crashes of `build` in the last day.
[[nodiscard]] std::vector<Skip> recent_skips_of(std::span<const Skip> skips, const BuildDigest& build,
                                                std::int64_t now_ns);

/// Returns what a skip does, as in "rejects the requests of that type from that principal".
[[nodiscard]] std::string_view effect_of(const Skip& skip);
/// Returns a warning about the crashes that the skip does not prevent.
[[nodiscard]] std::string_view remaining_risk_of(const Skip& skip);

}  // namespace lockstep
