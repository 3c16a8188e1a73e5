// SPDX-License-Identifier: Apache-2.0
#pragma once

/// StandaloneClock steers the cluster time of a node without peers towards its wall clock. It trusts a wall clock that
/// is ahead at startup, because a long downtime looks the same. Runs on the sequencer's thread.

#include "runtime/core/agent.hpp"
#include "runtime/sequencer/cluster_clock.hpp"

namespace lockstep {

class StandaloneClock final : public Agent {
 public:
  /// `journal_time_ns` is the journal's last timestamp.
  StandaloneClock(ClusterClock& clock, std::int64_t journal_time_ns) : clock_(clock) {
    clock_.set(clock_.wall_offset());
    clock_.raise_to(journal_time_ns);
  }

  [[nodiscard]] std::string_view name() const override { return "clock"; }
  int do_work(const Now& now) override {
    if (now.steady_ns < next_check_ns_) return 0;
    next_check_ns_ = now.steady_ns + ClusterClock::check_interval_ns;
    clock_.steer_to_wall();
    clock_.update_alarm();
    return 0;
  }
  [[nodiscard]] std::int64_t deadline_ns() const override { return next_check_ns_; }

 private:
  ClusterClock& clock_;
  std::int64_t next_check_ns_ = 0;
};

}  // namespace lockstep
