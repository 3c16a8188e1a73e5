// SPDX-License-Identifier: Apache-2.0
#pragma once

/// Rejects the requests that would probably crash the program again, so that a client cannot keep a cluster down by
/// repeating one. docs/reference/determinism.md ("Crashes") lists the rules. Immutable, and therefore thread-safe.

#include <algorithm>
#include <cstdint>
#include <optional>
#include <span>
#include <vector>

#include "lockstep/address.hpp"
#include "lockstep/detail/digest.hpp"
#include "runtime/crash/crash_marker.hpp"

namespace lockstep {

class RequestQuarantine {
 public:
  /// After this many skips for one kind of request, every request of that kind counts as a repeat.
  static constexpr std::size_t skips_per_type = 3;
  /// That rule also rejects harmless requests, so it ends this long after the last skip.
  static constexpr std::int64_t type_period_ns = 3'600'000'000'000;

  RequestQuarantine() = default;
  explicit RequestQuarantine(std::span<const SkippedCrash> skips) : skips_(skips.begin(), skips.end()) {}

  [[nodiscard]] bool empty() const { return skips_.empty(); }
  [[nodiscard]] std::span<const SkippedCrash> skips() const { return skips_; }

  /// `now_ns` is cluster time.
  [[nodiscard]] bool rejects(const ShortAddress& actor, std::uint32_t message_type, std::span<const std::byte> payload,
                             Principal principal, std::int64_t now_ns) const {
    std::size_t similar = 0;
    std::int64_t last_ns = 0;
    std::optional<std::uint64_t> hash;
    for (const SkippedCrash& skip : skips_) {
      const bool is_timer = skip.message_type == 0;
      if (skip.actor_type != actor.type || (is_timer ? skip.key != actor.key : skip.message_type != message_type))
        continue;
      if (!is_timer && skip.key == actor.key) {
        if (!hash) hash = xxh3_64(payload);
        if (skip.payload_hash == *hash) return true;
      }
      if (!is_timer && skip.principal != principal) continue;
      ++similar;
      last_ns = std::max(last_ns, skip.time_ns);
    }
    return similar >= skips_per_type && now_ns - last_ns < type_period_ns;
  }

 private:
  std::vector<SkippedCrash> skips_;
};

}  // namespace lockstep
