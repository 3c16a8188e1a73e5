// SPDX-License-Identifier: Apache-2.0
#pragma once

/// The rate and the latency of a node's requests in each second of the last three minutes. The console plots them.
/// Thread-safe.

#include <array>
#include <cstdint>
#include <memory>
#include <mutex>
#include <span>
#include <string>

#include "runtime/perimeter/perimeter.hpp"

namespace lockstep {

class TrafficHistory {
 public:
  /// Reads the counters, unless it has already done so in this second. Does not allocate.
  void sample(std::span<const std::unique_ptr<Perimeter>> perimeters, const Now& now);
  /// Returns the document of GET /traffic (docs/guides/monitoring.md).
  [[nodiscard]] std::string json() const;

 private:
  using Buckets = std::array<std::uint64_t, LatencyHistogram::bounds + 1>;
  struct Totals {
    std::int64_t time_s = 0;
    std::int64_t steady_ns = 0;
    std::uint64_t requests = 0;
    Buckets latencies = {};
  };

  mutable std::mutex mutex_;  // Guards the fields below.
  std::array<Totals, 181> ring_;
  std::size_t samples_ = 0;
};

}  // namespace lockstep
