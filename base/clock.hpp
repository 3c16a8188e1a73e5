// SPDX-License-Identifier: Apache-2.0
#pragma once

/// Clock abstracts time so that the simulator can control it. Each event loop reads it once per iteration and passes
/// the value to the components it polls. Timestamps use real_ns(). Deadlines and idle backoff use steady_ns().

#include <cstdint>

namespace lockstep {

class Clock {
 public:
  virtual ~Clock() = default;
  /// Returns nanoseconds since the Unix epoch. The value can jump in either direction.
  [[nodiscard]] virtual std::int64_t real_ns() = 0;
  /// Returns monotonic nanoseconds since an arbitrary origin.
  [[nodiscard]] virtual std::int64_t steady_ns() = 0;
  /// Like steady_ns(), but also counts the time during which the host was suspended.
  [[nodiscard]] virtual std::int64_t boot_ns() { return steady_ns(); }
  /// Identifies the origin of boot_ns(), which changes when the host reboots. Returns 0 if it is unknown.
  [[nodiscard]] virtual std::uint64_t boot_id() { return 0; }
};

/// Reads CLOCK_REALTIME, CLOCK_MONOTONIC and CLOCK_BOOTTIME. Thread-safe.
class SystemClock final : public Clock {
 public:
  std::int64_t real_ns() override;
  std::int64_t steady_ns() override;
  std::int64_t boot_ns() override;
  std::uint64_t boot_id() override;
};

/// A manually advanced clock for tests, simulation and replay. Not thread-safe.
class ManualClock final : public Clock {
 public:
  explicit ManualClock(std::int64_t real_ns = 0) : real_ns_(real_ns) {}
  std::int64_t real_ns() override { return real_ns_; }
  std::int64_t steady_ns() override { return steady_ns_; }
  void advance(std::int64_t by_ns) { real_ns_ += by_ns, steady_ns_ += by_ns; }

 private:
  std::int64_t real_ns_;
  std::int64_t steady_ns_ = 0;
};

}  // namespace lockstep
