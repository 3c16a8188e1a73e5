// SPDX-License-Identifier: Apache-2.0
#pragma once

#include <atomic>
#include <cstdint>

namespace lockstep {

/// The time at which an executor needs a new batch even if no request arrives, to fire a timer or deliver leftover
/// actor messages. The executor stores it (release) before marking a batch executed. The sequencer loads it (acquire)
/// once the executor has finished every batch produced so far.
struct alignas(128) NextDue {
  static constexpr std::int64_t nothing_due = INT64_MAX;
  static constexpr std::int64_t messages_deferred = INT64_MIN;
  std::atomic<std::int64_t> time_ns{nothing_due};
};

}  // namespace lockstep
