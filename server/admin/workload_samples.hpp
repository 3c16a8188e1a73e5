// SPDX-License-Identifier: Apache-2.0
#pragma once

/// Collects the metrics that describe a node's workload. Thread-safe.

#include <memory>
#include <span>
#include <vector>

#include "base/metrics.hpp"
#include "runtime/perimeter/perimeter.hpp"
#include "server/startup/commit_log.hpp"
#include "server/startup/state_machine.hpp"

namespace lockstep {

void add_latency_samples(std::span<const std::unique_ptr<Perimeter>> perimeters, const CommitLog& commit_log,
                         const BatchTimer& batches, std::vector<Sample>& all);
/// Adds one series for each actor type to each actor metric.
void add_actor_samples(const Application& application, Execution& execution, std::vector<Sample>& all);
void add_state_samples(StateMachine& state, std::vector<Sample>& all);

}  // namespace lockstep
