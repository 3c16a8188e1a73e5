// SPDX-License-Identifier: Apache-2.0
#pragma once

/// Formats load generator results as text or JSON.

#include <string>

#include "tools/load/load.hpp"

namespace lockstep {

/// Formats throughput, latency percentiles in microseconds, and errors.
[[nodiscard]] std::string load_text(const LoadOptions& options, const LoadResult& result);

/// Formats the result as a JSON object with latencies in nanoseconds.
[[nodiscard]] std::string load_json(const LoadOptions& options, const LoadResult& result);

}  // namespace lockstep
