// SPDX-License-Identifier: Apache-2.0
#pragma once

/// ClockWatch detects skew between the local wall clock and those of peers. The leader assigns timestamps, and they
/// never decrease, so a leader with a fast clock would move cluster time forward irreversibly.
///
/// Network delays and process pauses distort samples. Skew is therefore reported only if it persistently exceeds a
/// bound, in the same direction, against a majority of all voters. No I/O. Single-threaded.

#include <cstdint>
#include <map>

#include "consensus/engine.hpp"
#include "runtime/core/agent.hpp"

namespace lockstep::cluster {

class ClockWatch {
 public:
  static constexpr std::int64_t bound_ns = 5'000'000'000;
  static constexpr std::int64_t grace_period_ns = 2'000'000'000;  ///< How long the skew must last.
  static constexpr std::int64_t every_ns = 500'000'000;           ///< Interval between clock samples.

  explicit ClockWatch(consensus::NodeId self) : self_(self) {}

  /// Records a clock sample just received from `node`.
  void note(consensus::NodeId node, std::int64_t real_ns, const Now& now) {
    others_[node] = {real_ns - now.steady_ns, now.steady_ns};
  }
  /// Returns the local clock's skew (positive if ahead), or 0 unless a majority of voters disagree with it. The skew is
  /// measured against the closest clock in that majority. Call periodically.
  [[nodiscard]] std::int64_t evaluate(const consensus::Membership& members, const Now& now);

 private:
  /// A peer's wall clock minus the local steady clock, and the time of receipt.
  struct ClockSample {
    std::int64_t lead_ns = 0;
    std::int64_t last_received_ns = 0;
  };

  consensus::NodeId self_;
  std::map<consensus::NodeId, ClockSample> others_;
  std::int64_t off_since_ns_ = INT64_MAX;  ///< Steady time at which the skew began.
};

}  // namespace lockstep::cluster
