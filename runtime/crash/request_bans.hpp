// SPDX-License-Identifier: Apache-2.0
#pragma once

/// Keeps one faulty handler from harming a cluster again and again. A *ban* lasts for a time, and has one of three
/// targets:
///
/// 1. One type of request from one principal, which the perimeter rejects. This follows a crash that such a request has
///    caused. It also follows a trap that leaks memory, once such traps have leaked too much, and a
///    failure that needs the rebuild of a hosted object, once those of its handler take too long.
/// 2. One handler on one actor, if no client caused the crash, or if different clients have crashed that handler.
/// 3. One handler on all actors of a type, once it has been banned on several.
///
/// The last two change the execution, so they take effect only through the leader's batch_limits records (HandlerBan).
///
/// Thread-safe. Without a ban, a request costs one atomic load.

#include <atomic>
#include <cstdint>
#include <map>
#include <mutex>
#include <set>
#include <span>
#include <variant>
#include <vector>

#include "journal/format/skip.hpp"

namespace lockstep {

class RequestBans {
 public:
  /// A ban also rejects harmless requests, so it starts short. Its period doubles each time that it is renewed.
  static constexpr std::int64_t first_period_ns = 30'000'000'000;
  static constexpr std::int64_t longest_period_ns = 3'600'000'000'000;
  static constexpr std::int64_t leak_limit_bytes = 64 << 20;

  /// A handler is tolerated until its recent rebuilds exceed both this number and this time.
  static constexpr std::uint32_t free_rebuilds = 3;
  static constexpr std::int64_t free_rebuild_ns = 50'000'000;

  static constexpr std::size_t actors_before_type_ban = 3;

  using Target = std::variant<Skip::Request, HandlerBan>;
  struct ActiveBan {
    Target target;
    InvocationId cause;
    std::int64_t left_ns = 0;
  };

  /// Returns an object that never has a ban.
  [[nodiscard]] static const RequestBans& none();

  /// Starts a ban. Returns false, without a change, if the target is banned already.
  bool ban(const Target& target, const InvocationId& cause, std::int64_t now_ns);
  /// Starts the bans that follow from the recent automatic skips, oldest first. Each starts `delay_ns` after its skip.
  void ban_after(std::span<const Skip> skips, std::int64_t delay_ns);
  /// Ends the bans that `cause` has started. A further ban of the same target still lasts twice as long.
  void unban(const InvocationId& cause);
  /// Returns the causes of the bans that unban() has ended.
  [[nodiscard]] std::vector<InvocationId> unbanned() const;
  [[nodiscard]] std::vector<ActiveBan> active(std::int64_t now_ns) const;
  /// Returns the payload of a batch_limits record.
  [[nodiscard]] std::vector<HandlerBan> handler_bans(std::int64_t now_ns) const;
  /// Adds the memory that a trap has leaked. Returns true if it has leaked any, and the sum exceeds the limit.
  [[nodiscard]] bool add_leak(std::int64_t bytes);
  /// Adds a rebuild that `handler` has caused. Returns true if its rebuilds take more than a tenth of the time, and
  /// `principal` has caused another of them.
  [[nodiscard]] bool add_rebuild(const HandlerBan& handler, std::uint64_t principal, std::int64_t cost_ns,
                                 std::int64_t now_ns);

  [[nodiscard]] bool has_bans(std::int64_t now_ns) const {
    return now_ns < last_end_ns_.load(std::memory_order_relaxed);
  }
  [[nodiscard]] bool rejects(const Skip::Request& request, std::int64_t now_ns) const {
    return is_banned(request, now_ns);
  }

 private:
  struct Ban {
    std::int64_t period_ns = 0;
    std::int64_t end_ns = INT64_MIN;
    InvocationId cause = {};

    [[nodiscard]] bool is_active(std::int64_t now_ns) {
      end_ns = std::min(end_ns, now_ns + period_ns);  // The ban may have been started by a clock that is ahead.
      return now_ns < end_ns;
    }
  };

  struct Rebuilds {
    std::uint64_t count = 0;
    std::int64_t paid_at_ns = INT64_MIN;  // When they will have taken only their share of the time.
    std::set<std::uint64_t> principals = {};
  };

  [[nodiscard]] bool is_banned(const Target& target, std::int64_t now_ns) const;
  void renew(const Target& target, const InvocationId& cause, std::int64_t now_ns);

  std::atomic<std::int64_t> last_end_ns_{INT64_MIN};  // Relaxed: the mutex orders the bans.
  mutable std::mutex mutex_;                          // Guards the members below.
  mutable std::map<Target, Ban> bans_;
  std::int64_t leaked_bytes_ = 0;
  std::map<HandlerBan, Rebuilds> rebuilds_;
};

}  // namespace lockstep
