// SPDX-License-Identifier: Apache-2.0
#include "runtime/sequencer/cluster_clock.hpp"

#include <algorithm>
#include <cstdlib>
#include <utility>

#include "base/log.hpp"

namespace lockstep {

namespace {
constexpr JumpPolicy startup_policy{.delay_ns = 10'000'000'000};
}  // namespace

std::int64_t ClusterClock::real_ns() {
  return std::min(host_.boot_ns(), expiry_ns_.load(std::memory_order_relaxed)) + offset_ns();
}

std::int64_t ClusterClock::wall_ns() {
  return std::clamp<std::int64_t>(host_.real_ns(), 0, max_time_ns);
}

std::int64_t ClusterClock::real_or_wall_ns() {
  // Pairs with the release store in expire_after(), which publishes the offset that set() has stored.
  const std::int64_t expiry_ns = expiry_ns_.load(std::memory_order_acquire);
  const std::int64_t now_ns = boot_ns();
  return now_ns < expiry_ns ? now_ns + offset_ns() : wall_ns();
}

ClockOffset ClusterClock::wall_offset() {
  const std::int64_t before_ns = boot_ns();
  const std::int64_t read_ns = wall_ns();
  return {read_ns - std::max(before_ns, boot_ns()), read_ns - before_ns};
}

std::int64_t ClusterClock::distance_ns(const ClockOffset& to) const {
  return std::clamp(offset_ns(), to.low_ns, to.high_ns) - offset_ns();
}

void ClusterClock::set(const ClockOffset& range) {
  const std::int64_t preferred_ns = is_set() ? offset_ns() : wall_offset().low_ns;
  offset_ns_.store(std::clamp(preferred_ns, range.low_ns, range.high_ns), std::memory_order_relaxed);
  expire_after(std::nullopt);
  is_set_ = true;
  jump_.reset();
}

void ClusterClock::start_from_wall(std::int64_t journal_time_ns, const BootClock& previous) {
  constexpr std::int64_t day_ns = 86'400'000'000'000;
  const bool is_same_boot = previous.boot_id != 0 && previous.boot_id == host_.boot_id() &&
                            previous.offset_ns >= -boot_ns() && previous.offset_ns <= max_time_ns;
  const std::int64_t ahead_ns =
      is_same_boot ? wall_ns() - std::max(journal_time_ns, boot_ns() + previous.offset_ns) : 0;
  doubts_wall_ = ahead_ns > tolerance_ns;
  set(doubts_wall_ ? ClockOffset{previous.offset_ns, previous.offset_ns} : wall_offset());
  if (doubts_wall_)
    log(LogLevel::warning, "clock",
        "this node's clock has jumped forward by {} s since the previous run; timestamps will use it in {} s; if the "
        "clock is wrong, stop the node or correct the clock now",
        ahead_ns / 1'000'000'000, startup_policy.delay_ns / 1'000'000'000);
  raise_to(journal_time_ns);
  if (const std::int64_t days = (real_ns() - journal_time_ns) / day_ns; journal_time_ns != 0 && days >= 3)
    log(LogLevel::warning, "clock",
        "the journal's last timestamp is {} days old, so all timers that came due since then fire now; if the node was "
        "not down or idle for that long, check its time service",
        days);
}

void ClusterClock::steer_to_wall() {
  steer(wall_offset(), doubts_wall_ ? startup_policy : policy_);
  doubts_wall_ = doubts_wall_ && distance_ns(wall_offset()) > tolerance_ns;
}

void ClusterClock::expire_after(std::optional<std::int64_t> after_ns) {
  expiry_ns_.store(after_ns ? boot_ns() + *after_ns : INT64_MAX, std::memory_order_release);
}

void ClusterClock::raise_to(std::int64_t time_ns) {
  move_by(std::max<std::int64_t>(0, time_ns - real_ns()));
}

void ClusterClock::steer(const ClockOffset& reference, const JumpPolicy& policy) {
  constexpr std::int64_t max_jitter_ns = 1'000'000'000;
  if (is_accepting_.load(std::memory_order_relaxed)) {
    if (const std::int64_t by_ns = distance_ns(wall_offset()); by_ns > 0)
      step_forward(by_ns, "an operator accepted this node's clock");
    update_alarm();
    return request_accept(false);
  }
  const std::int64_t now_ns = steady_ns();
  const std::int64_t max_slew_ns =
      std::clamp<std::int64_t>(now_ns - std::exchange(steered_at_ns_, now_ns), 0, 2 * check_interval_ns) / 10;
  const std::int64_t error_ns = distance_ns(reference);
  if (std::abs(error_ns) <= tolerance_ns) {
    jump_.reset();
  } else {
    const std::int64_t target_ns = offset_ns() + error_ns;
    if (!jump_ || std::abs(target_ns - jump_->offset_ns) > max_jitter_ns) jump_ = Jump{target_ns, now_ns};
    if (now_ns - jump_->since_ns < policy.delay_ns || std::abs(error_ns) > policy.max_ns) return;
    if (error_ns > 0) return step_forward(error_ns, "the reference clock jumped ahead and has stayed there");
  }
  move_by(std::clamp(error_ns, -max_slew_ns, max_slew_ns));
}

void ClusterClock::step_forward(std::int64_t by_ns, const char* reason) {
  log(LogLevel::warning, "clock", "cluster time moves forward by {} s, because {}", by_ns / 1'000'000'000, reason);
  move_by(by_ns);
}

void ClusterClock::update_alarm() {
  const bool had_alarm = status().alarm;
  const std::int64_t ahead_ns = distance_ns(wall_offset());
  ahead_ns_.store(ahead_ns, std::memory_order_relaxed);
  is_measured_.store(true, std::memory_order_release);  // Pairs with the load in status().
  if (status().alarm == had_alarm) return;
  if (had_alarm) return log(LogLevel::info, "clock", "this node's clock agrees with cluster time again");
  alarms_total_.fetch_add(1, std::memory_order_relaxed);
  log(LogLevel::error, "clock",
      "this node's clock is {} s {} cluster time and is not used for timestamps; if the clock is wrong, check its time "
      "service; if it is right, {}",
      std::abs(ahead_ns) / 1'000'000'000, ahead_ns > 0 ? "ahead of" : "behind",
      ahead_ns > 0 ? "correct the other members' clocks, or run `lockstep recover clock` on a standalone node"
                   : "a wrong clock has pushed cluster time ahead, and cluster time cannot move backward");
}

ClockStatus ClusterClock::status() const {
  const bool is_accepting =
      is_accepting_.load(std::memory_order_acquire);  // Pairs with the release store that clears the flag in steer().
  const bool is_measured = is_measured_.load(std::memory_order_acquire);  // Pairs with the store in update_alarm().
  const std::int64_t ahead_ns = ahead_ns_.load(std::memory_order_relaxed);
  return {ahead_ns, std::abs(ahead_ns) > tolerance_ns, alarms_total_.load(std::memory_order_relaxed), is_accepting,
          is_measured};
}

}  // namespace lockstep
