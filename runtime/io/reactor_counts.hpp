// SPDX-License-Identifier: Apache-2.0
#pragma once

/// Counters written by the reactor's thread and readable from any thread.

#include "base/metrics.hpp"
#include "runtime/io/reactor.hpp"

namespace lockstep::io {

struct ReactorCounts {
  Counter enters;  ///< System calls that poll epoll. The io_uring backend counts its calls in IoUring.
  Counter sleeps;
  Counter completions;
  Counter buffer_shortages;
  Counter receives_rearmed;
  Counter partial_sends;
  Counter accept_pauses;
  Counter rejected_connections;

  /// Returns the current values, except the wakeup and io_uring counts, which the caller fills in.
  [[nodiscard]] ReactorCounters read() const {
    return {.enters = enters.value(),
            .sleeps = sleeps.value(),
            .completions = completions.value(),
            .buffer_shortages = buffer_shortages.value(),
            .receives_rearmed = receives_rearmed.value(),
            .partial_sends = partial_sends.value(),
            .accept_pauses = accept_pauses.value(),
            .rejected_connections = rejected_connections.value()};
  }
};

}  // namespace lockstep::io
