// SPDX-License-Identifier: Apache-2.0
#pragma once

#include <atomic>
#include <cstdint>

namespace lockstep {

/// When an executor wants time to pass: the stamped time of its earliest timer, `messages_deferred` when messages wait
/// for the next batch, or `nothing_due`. The executor stores it (release) before it publishes its cursor; the sequencer
/// loads it (acquire) once that cursor has reached the last sealed batch.
struct alignas(128) NextDue {
  static constexpr std::int64_t nothing_due = INT64_MAX;
  static constexpr std::int64_t messages_deferred = INT64_MIN;
  std::atomic<std::int64_t> time_ns{nothing_due};
};

}  // namespace lockstep
