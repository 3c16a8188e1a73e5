// SPDX-License-Identifier: Apache-2.0
#pragma once

#include <string>
#include <vector>

#include "base/metrics.hpp"

namespace lockstep {

/// Formats samples as Prometheus text (version 0.0.4). Samples with the same name must be adjacent.
[[nodiscard]] std::string prometheus_text(const std::vector<Sample>& samples);

}  // namespace lockstep
