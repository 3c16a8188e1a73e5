// SPDX-License-Identifier: Apache-2.0
#pragma once

/// Finds the invocation that set a timer. The state does not record that, so this replays the journal from the newest
/// snapshot in which the timer is not pending yet. Blocking.

#include <cstdint>
#include <functional>
#include <optional>

#include "replay/core/replayer.hpp"
#include "replay/debugger/invocation_record.hpp"

namespace lockstep {

struct TimerOrigin {
  InvocationId invocation;           ///< For a transaction, its first invocation.
  std::optional<std::uint64_t> seq;  ///< The request that led to it. Unset if a timer or an upgrade did.
};

/// `firing` describes an invocation of the timer's handler, which is at `position`. Returns nullopt if the timer was
/// set before `directory.first()`.
[[nodiscard]] Result<std::optional<TimerOrigin>> find_timer_origin(
    const DataDirectory& directory, const Application& application, const InvocationRecord& firing,
    const Position& position, const std::function<void(std::uint64_t seq)>& on_progress);

}  // namespace lockstep
