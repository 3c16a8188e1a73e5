// SPDX-License-Identifier: Apache-2.0
#pragma once

#include <atomic>
#include <cstdint>

namespace lockstep {

/// The time at which an executor needs another batch: its earliest timer deadline, `messages_deferred` (immediately) or
/// `nothing_due`. The executor stores it (release) before publishing its cursor. The sequencer loads it (acquire) once
/// that cursor reaches the last sealed batch.
struct alignas(128) NextDue {
  static constexpr std::int64_t nothing_due = INT64_MAX;
  static constexpr std::int64_t messages_deferred = INT64_MIN;
  std::atomic<std::int64_t> time_ns{nothing_due};
};

}  // namespace lockstep
