// SPDX-License-Identifier: Apache-2.0
#pragma once

/// MetricSums holds the sum of each of the application's Metrics (lockstep/metrics.hpp) over one executor's actors.
/// Other threads see each sum only as it was at the end of a batch, so none includes half of a transaction.
///
/// Executor thread only, except for units().

#include <cstddef>
#include <vector>

#include "base/metrics.hpp"
#include "lockstep/application.hpp"
#include "runtime/executor/shard.hpp"

namespace lockstep {

class MetricSums {
 public:
  /// `application` must outlive this object.
  explicit MetricSums(const Application& application);

  void add(const Actor& actor);
  void remove(const Actor& actor);
  /// Replaces the values in an actor's undo log by the current ones. Call just before its commit.
  void update(const Actor& actor);
  /// Makes the current sums visible to units(). Call between batches.
  void publish() {
    if (has_changed_) [[unlikely]]
      publish_changes();
  }

  /// Returns the published sum, in units. `type` must be one of Application::actors(), and `metric` one of its metrics.
  [[nodiscard]] double units(const ActorType& type, const MetricType& metric) const;
  [[nodiscard]] bool has_same_sums(const MetricSums& other) const;
  /// Sets each sum to zero.
  void clear();

 private:
  struct Total {
    UInt128 units = 0;  ///< Wraps around, so an overflow does not outlast its cause.
    Counter published;  ///< The bits of `units` as a double.
  };

  [[nodiscard]] std::size_t index_of(const ActorType& type) const {
    return static_cast<std::size_t>(&type - application_.actors().data());
  }
  void count(const Actor& actor, const std::byte* values, int sign);
  void publish_changes();

  const Application& application_;
  std::vector<std::vector<Total>> totals_;  // By actor type, and then by metric.
  bool has_changed_ = false;
};

}  // namespace lockstep
