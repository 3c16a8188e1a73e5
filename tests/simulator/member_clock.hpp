// SPDX-License-Identifier: Apache-2.0
#pragma once

/// A simulated per-node clock. Wall time can drift and jump in either direction. Steady time drifts but stays
/// monotonic. Not thread-safe.

#include <cstdint>

#include "base/clock.hpp"

namespace lockstep::testing {

class MemberClock final : public Clock {
 public:
  explicit MemberClock(ManualClock& true_time) : true_time_(true_time), since_ns_(true_time.steady_ns()) {}

  std::int64_t real_ns() override { return true_time_.real_ns() + offset_ns_ + drifted_ns(); }
  std::int64_t steady_ns() override { return since_ns_ + passed_ns_ + gone_ns() + drifted_ns(); }
  std::int64_t boot_ns() override { return steady_ns() + suspended_ns_; }

  std::uint64_t boot_id() override { return boot_id_; }
  /// Without this call, each start of a node is like one after a reboot.
  void set_boot_id(std::uint64_t id) { boot_id_ = id; }

  /// Sets the drift rate in parts per million, up to 500,000 in magnitude.
  void drift(std::int64_t ppm) {
    offset_ns_ += drifted_ns();
    passed_ns_ += gone_ns() + drifted_ns();
    from_ns_ = true_time_.steady_ns() - since_ns_;
    ppm_ = ppm;
  }
  /// Returns how far this wall clock is ahead of the simulation's reference clock.
  [[nodiscard]] std::int64_t off_ns() { return offset_ns_ + drifted_ns(); }
  /// Shifts the wall clock by `by_ns`.
  void step(std::int64_t by_ns) { offset_ns_ += by_ns; }
  /// Advances the wall and boot clocks but not the steady clock, as a suspend does.
  void suspend(std::int64_t for_ns) { offset_ns_ += for_ns, suspended_ns_ += for_ns; }

 private:
  /// Returns the time elapsed on the simulation's reference clock since the last drift() call.
  [[nodiscard]] std::int64_t gone_ns() { return true_time_.steady_ns() - since_ns_ - from_ns_; }
  [[nodiscard]] std::int64_t drifted_ns() { return gone_ns() / 1000 * ppm_ / 1000; }

  ManualClock& true_time_;
  std::int64_t since_ns_;
  std::int64_t from_ns_ = 0;
  std::int64_t passed_ns_ = 0;
  std::int64_t offset_ns_ = 0;
  std::int64_t suspended_ns_ = 0;
  std::int64_t ppm_ = 0;
  std::uint64_t boot_id_ = 0;
};

}  // namespace lockstep::testing
