// SPDX-License-Identifier: Apache-2.0
#pragma once

/// Metrics are plain Counters on the hot path. Names and labels are attached only when a scrape collects Samples.

#include <algorithm>
#include <array>
#include <atomic>
#include <bit>
#include <cstdint>
#include <string>
#include <utility>
#include <vector>

namespace lockstep {

/// A counter with one writer and any number of readers. An update is a relaxed load and store.
class Counter {
 public:
  [[gnu::always_inline]] void add(std::uint64_t by = 1) { set(value_.load(std::memory_order_relaxed) + by); }
  void set(std::uint64_t value) { value_.store(value, std::memory_order_relaxed); }
  [[nodiscard]] std::uint64_t value() const { return value_.load(std::memory_order_relaxed); }

 private:
  std::atomic<std::uint64_t> value_{0};
};

/// Counts durations in buckets whose upper bounds double from 15.625 µs to 16.384 s. The last bucket has no bound.
/// There is one writer and any number of readers.
struct LatencyHistogram {
  static constexpr std::uint64_t first_bound_ns = 15'625;
  static constexpr std::size_t bounds = 21;

  void add(std::int64_t duration_ns, std::uint64_t times = 1) {
    const auto ns = static_cast<std::uint64_t>(std::max<std::int64_t>(duration_ns, 1));
    const auto bucket = static_cast<std::size_t>(std::bit_width((ns - 1) / first_bound_ns));
    counts[std::min(bucket, bounds)].add(times);
    sum_ns.add(ns * times);
  }

  std::array<Counter, bounds + 1> counts;
  Counter sum_ns;
};

struct Sample {
  enum class Kind { counter, gauge, histogram };
  Kind kind = Kind::counter;
  std::string name;  ///< Metric name: lockstep_ prefix, unit suffix, and a final _total for counters.
  std::string help;
  double value = 0;
  std::vector<std::pair<std::string, std::string>> labels;
  std::vector<const LatencyHistogram*> histograms = {};  ///< For Kind::histogram, their sum is reported, not `value`.
};

}  // namespace lockstep
