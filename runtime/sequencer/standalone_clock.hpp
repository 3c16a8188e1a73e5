// SPDX-License-Identifier: Apache-2.0
#pragma once

/// StandaloneClock steers the cluster time of a node without peers towards its wall clock. At startup, it accepts a
/// wall clock that is any distance ahead of the journal, so that a node can restart after a long downtime without an
/// operator. If the wall clock is known to have jumped since the previous run, it first waits 10 seconds for the clock
/// to be corrected. Runs on the sequencer's thread.

#include <cstdint>
#include <optional>

#include "runtime/core/agent.hpp"
#include "runtime/sequencer/cluster_clock.hpp"

namespace lockstep {

class StandaloneClock final : public Agent {
 public:
  /// Sets the initial time of `clock`, which is never before `journal_time_ns`, the journal's last timestamp.
  /// `expected_ns`, if known, is the previous run's cluster time plus the downtime. A wall clock that is far ahead of
  /// both is treated as having jumped.
  StandaloneClock(ClusterClock& clock, std::int64_t journal_time_ns, std::optional<std::int64_t> expected_ns = {});

  [[nodiscard]] std::string_view name() const override { return "clock"; }
  int do_work(const Now& now) override;
  [[nodiscard]] std::int64_t deadline_ns() const override { return next_check_ns_; }

 private:
  static constexpr JumpPolicy startup_policy{.delay_ns = 10'000'000'000};

  ClusterClock& clock_;
  /// True if the wall clock jumped forward while the node was stopped, and the node's timestamps have not yet caught up
  /// with it.
  bool doubts_wall_ = false;
  std::int64_t next_check_ns_ = 0;
};

}  // namespace lockstep
