// SPDX-License-Identifier: Apache-2.0
#pragma once

/// The admin endpoint and the metrics for cluster time, the clock from which journal records get their timestamps.
/// Thread-safe.

#include <string>
#include <vector>

#include "base/metrics.hpp"
#include "runtime/sequencer/cluster_clock.hpp"

namespace lockstep {

void add_clock_samples(const ClockStatus& status, std::vector<Sample>& all);

/// Serves POST /clock/accept: moves cluster time forward to this node's wall clock, and waits for the outcome. `leads`
/// is true on a leader or a standalone node.
[[nodiscard]] std::string handle_clock_accept(ClusterClock& clock, bool leads);

}  // namespace lockstep
