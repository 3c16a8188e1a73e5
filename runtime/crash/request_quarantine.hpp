// SPDX-License-Identifier: Apache-2.0
#pragma once

/// Keeps a client from harming a cluster with the same request again and again. A *ban* rejects one type of request
/// from one principal, for a time. It follows the skip of a handler that the request has crashed. It also follows a
/// trap that leaks memory, once such traps have leaked too much.
///
/// Thread-safe. Without a ban, a request costs one atomic load.

#include <atomic>
#include <cstdint>
#include <map>
#include <mutex>

#include "journal/format/skip.hpp"

namespace lockstep {

class RequestQuarantine {
 public:
  /// A ban also rejects harmless requests, so it starts short. Its period doubles each time that it is renewed.
  static constexpr std::int64_t first_period_ns = 30'000'000'000;
  static constexpr std::int64_t longest_period_ns = 3'600'000'000'000;
  static constexpr std::int64_t leak_limit_bytes = 64 << 20;

  /// Returns a quarantine that never has a ban.
  [[nodiscard]] static const RequestQuarantine& none();

  /// Starts a ban. Returns false, without a change, if the request is banned already.
  bool ban(const Skip::Request& request, std::int64_t now_ns);
  /// Adds the memory that a trap has leaked. Returns true if it has leaked any, and the sum exceeds the limit.
  [[nodiscard]] bool add_leak(std::int64_t bytes);

  [[nodiscard]] bool has_bans(std::int64_t now_ns) const {
    return now_ns < last_end_ns_.load(std::memory_order_relaxed);
  }
  [[nodiscard]] bool rejects(const Skip::Request& request, std::int64_t now_ns) const;

 private:
  struct Ban {
    std::int64_t period_ns = 0;
    std::int64_t end_ns = INT64_MIN;
  };

  std::atomic<std::int64_t> last_end_ns_{INT64_MIN};  // Relaxed: the mutex orders the bans.
  mutable std::mutex mutex_;                          // Guards the members below.
  mutable std::map<Skip::Request, Ban> bans_;
  std::int64_t leaked_bytes_ = 0;
};

}  // namespace lockstep
