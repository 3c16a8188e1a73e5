// SPDX-License-Identifier: Apache-2.0
#include "runtime/sequencer/standalone_clock.hpp"

#include <algorithm>

#include "base/log.hpp"

namespace lockstep {

StandaloneClock::StandaloneClock(ClusterClock& clock, std::int64_t journal_time_ns,
                                 std::optional<std::int64_t> expected_ns)
    : clock_(clock) {
  constexpr std::int64_t day_ns = 86'400'000'000'000;
  const std::int64_t ahead_ns = clock_.wall_ns() - std::max(journal_time_ns, expected_ns.value_or(0));
  doubts_wall_ = expected_ns && ahead_ns > ClusterClock::tolerance_ns;
  if (doubts_wall_) {
    const std::int64_t offset_ns = *expected_ns - clock_.boot_ns();
    clock_.set({offset_ns, offset_ns});
    log(LogLevel::warning, "clock",
        "this node's clock has jumped forward by {} s since the previous run; timestamps will use it in {} s; if the "
        "clock is wrong, stop the node or correct the clock now",
        ahead_ns / 1'000'000'000, startup_policy.delay_ns / 1'000'000'000);
  } else {
    clock_.set(clock_.wall_offset());
  }
  clock_.raise_to(journal_time_ns);
  if (const std::int64_t days = (clock_.real_ns() - journal_time_ns) / day_ns; journal_time_ns != 0 && days >= 3)
    log(LogLevel::warning, "clock",
        "the journal's last timestamp is {} days old, so all timers that came due since then fire now; if the node was "
        "not down or idle for that long, check its time service",
        days);
}

int StandaloneClock::do_work(const Now& now) {
  if (now.steady_ns < next_check_ns_) return 0;
  next_check_ns_ = now.steady_ns + ClusterClock::check_interval_ns;
  doubts_wall_ ? clock_.steer(clock_.wall_offset(), startup_policy) : clock_.steer_to_wall();
  clock_.update_alarm();
  doubts_wall_ = doubts_wall_ && clock_.status().ahead_ns > ClusterClock::tolerance_ns;
  return 0;
}

}  // namespace lockstep
