// SPDX-License-Identifier: Apache-2.0
#pragma once

#include <string>
#include <vector>

#include "base/metrics.hpp"

namespace lockstep {

/// The samples in Prometheus' text format (version 0.0.4). Samples of one name must stand together.
[[nodiscard]] std::string prometheus_text(const std::vector<Sample>& samples);

}  // namespace lockstep
