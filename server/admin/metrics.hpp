// SPDX-License-Identifier: Apache-2.0
#pragma once

/// The content of /metrics. docs/guides/monitoring.md describes the metrics. Thread-safe.

#include <string>
#include <vector>

#include "base/metrics.hpp"
#include "runtime/core/conditions.hpp"

namespace lockstep {

struct NodeView;

/// Collects the metrics of a node that serves clients.
[[nodiscard]] std::vector<Sample> node_samples(const NodeView& node);

/// Returns the metrics that follow from the conditions. A node has them also while it replays or repairs.
[[nodiscard]] std::vector<Sample> health_samples(const Symptoms& symptoms);

/// Formats samples as Prometheus text (version 0.0.4). Samples with the same name must be adjacent.
[[nodiscard]] std::string prometheus_text(const std::vector<Sample>& samples);

}  // namespace lockstep
