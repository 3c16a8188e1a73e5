// SPDX-License-Identifier: Apache-2.0
#pragma once

/// Chooses the pauses between the attempts of a client. The first 10 s of pauses are as short as the caller asks, so
/// that a failover is not delayed. Later ones grow to 5 s. Each pause is shortened at random by up to a half, so that
/// the clients of one cluster do not return together. Not thread-safe.

#include <algorithm>
#include <chrono>
#include <cstdint>

namespace lockstep::client {

class Backoff {
 public:
  using Duration = std::chrono::steady_clock::duration;

  /// A seed of 0 turns the jitter off.
  explicit Backoff(std::uint32_t seed = 0) : random_(seed) {}

  /// Returns the next pause. It grows from `shortest` up to `limit`.
  [[nodiscard]] Duration next(Duration shortest, Duration limit) {
    const Duration grown = std::min({(paused_ - failover_time) / 2, longest_pause, limit});
    const Duration pause = jitter(std::max(shortest, grown));
    paused_ += pause;
    return pause;
  }
  void reset() { paused_ = {}; }

  /// Returns a time between half of `pause` and all of it.
  [[nodiscard]] Duration jitter(Duration pause) {
    random_ = random_ * 48'271 % modulus;  // The generator of std::minstd_rand.
    return pause - pause * (random_ % 1024) / 2048;
  }

 private:
  static constexpr Duration failover_time = std::chrono::seconds(10);
  static constexpr Duration longest_pause = std::chrono::seconds(5);
  static constexpr std::int64_t modulus = 2'147'483'647;

  std::int64_t random_;
  Duration paused_{};
};

}  // namespace lockstep::client
