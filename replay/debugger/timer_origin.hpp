// SPDX-License-Identifier: Apache-2.0
#pragma once

/// Finds the invocation that set a timer. The state does not record that, so this replays the journal from the newest
/// snapshot in which the timer is not pending yet. Blocking.

#include <cstdint>
#include <functional>
#include <optional>

#include "lockstep/detail/timers.hpp"
#include "replay/core/replayer.hpp"

namespace lockstep {

struct TimerName {
  Address actor;
  TimerId id = TimerId::none;
};

struct TimerOrigin {
  InvocationId invocation;           ///< For a transaction, its first invocation.
  std::optional<std::uint64_t> seq;  ///< The request that led to it. Unset if a timer or an upgrade did.
};

/// Returns true if the first state of `directory` is the result of an upgrade. A timer that is pending in that state is
/// then also pending at the end of the previous release.
[[nodiscard]] inline bool starts_at_upgrade(const DataDirectory& directory) {
  return directory.release().start && directory.first().batch == directory.release().first_batch();
}

/// The timer must fire or be pending at `position`. Returns nullopt if it was set before `directory.first()`.
[[nodiscard]] Result<std::optional<TimerOrigin>> find_timer_origin(
    const DataDirectory& directory, const Application& application, const TimerName& timer, const Position& position,
    const std::function<void(std::uint64_t seq)>& on_progress);

}  // namespace lockstep
