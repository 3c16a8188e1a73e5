// SPDX-License-Identifier: Apache-2.0
#pragma once

/// Tells a serving node that its state has failed a checksum. The executors share one alarm, and it is never reset: the
/// node must rebuild its state. See cluster/recovery/corruption_response.hpp for the next steps. Thread-safe.

#include <algorithm>
#include <atomic>
#include <cstdint>
#include <functional>
#include <mutex>
#include <utility>
#include <vector>

namespace lockstep {

class CorruptionAlarm {
 public:
  /// Stands for the actor type if a stored reply is corrupt.
  static constexpr std::uint32_t stored_reply = 0;
  /// Stands for the actor type if a hash of the whole state is wrong.
  static constexpr std::uint32_t any_type = UINT32_MAX;

  /// `stop_output` runs once, on the thread that raises the alarm.
  explicit CorruptionAlarm(std::function<void()> stop_output = [] {}) : stop_output_(std::move(stop_output)) {}

  /// Sets the actor types that the program itself is known to change without the write barrier. Call before raise().
  void tolerate(std::vector<std::uint32_t> untracked_types) { untracked_types_ = std::move(untracked_types); }
  /// Returns false, and does nothing, for a tolerated type. A rebuild would not repair it.
  bool raise(std::uint32_t actor_type) {
    const auto is_cause = [&](std::uint32_t type) { return actor_type == any_type || actor_type == type; };
    if (std::ranges::any_of(untracked_types_, is_cause)) return false;

    std::call_once(first_, [&] {
      stop_output_();
      actor_type_ = actor_type;
      is_raised_.store(true, std::memory_order_release);
    });
    return true;
  }
  /// Pairs with the release store in raise().
  [[nodiscard]] bool is_raised() const { return is_raised_.load(std::memory_order_acquire); }
  /// Returns the type of the first finding. Valid once is_raised() is true.
  [[nodiscard]] std::uint32_t actor_type() const { return actor_type_; }

  /// Makes the next state hash include the corruption, so that this member differs from its peers.
  void expose() { is_exposed_.store(true, std::memory_order_relaxed); }
  [[nodiscard]] bool is_exposed() const { return is_exposed_.load(std::memory_order_relaxed); }

 private:
  std::vector<std::uint32_t> untracked_types_;
  const std::function<void()> stop_output_;
  std::once_flag first_;
  std::uint32_t actor_type_ = stored_reply;
  std::atomic<bool> is_raised_{false};
  std::atomic<bool> is_exposed_{false};  // Relaxed: it publishes no data.
};

}  // namespace lockstep
