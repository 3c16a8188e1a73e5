// SPDX-License-Identifier: Apache-2.0
#pragma once

/// Metrics are plain Counters on the hot path. Names and labels are attached only when a scrape collects Samples.

#include <atomic>
#include <cstdint>
#include <string>
#include <utility>
#include <vector>

namespace lockstep {

/// A counter with one writer and any number of readers. An update is a relaxed load and store.
class Counter {
 public:
  void add(std::uint64_t by = 1) { set(value_.load(std::memory_order_relaxed) + by); }
  void set(std::uint64_t value) { value_.store(value, std::memory_order_relaxed); }
  [[nodiscard]] std::uint64_t value() const { return value_.load(std::memory_order_relaxed); }

 private:
  std::atomic<std::uint64_t> value_{0};
};

struct Sample {
  enum class Kind { counter, gauge };
  Kind kind = Kind::counter;
  std::string name;  ///< Metric name: lockstep_ prefix, unit suffix, and a final _total for counters.
  std::string help;
  double value = 0;
  std::vector<std::pair<std::string, std::string>> labels;
};

}  // namespace lockstep
