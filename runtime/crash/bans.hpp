// SPDX-License-Identifier: Apache-2.0
#pragma once

/// Keeps one faulty handler from harming a cluster again and again. This class owns every *ban*: it starts them, lists
/// them, and tells the two places that apply them.
///
///     The target of a ban                        Who applies it
///     -----------------------------------------  -----------------------------------------------------------
///     One type of request from one principal     The perimeter, which asks rejects()
///     One type of request from all users         The same
///     One handler, on one actor or on all        The executors, to which the leader journals enforce()'s list
///
/// A ban after a crash continues a skip, so all members derive the same one. A ban after a leak or after slow rebuilds
/// rests on a measurement. Only the leader has those, because no other member could apply them.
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

class Bans {
 public:
  /// A ban also rejects harmless requests, so it starts short. Its period doubles each time that it is renewed.
  static constexpr std::int64_t first_period_ns = 30'000'000'000;
  /// A wide ban follows several crashes, so the next one is likely.
  static constexpr std::int64_t first_wide_period_ns = 300'000'000'000;
  static constexpr std::int64_t longest_period_ns = 3'600'000'000'000;
  static constexpr std::int64_t leak_limit_bytes = 64 << 20;

  /// A handler is tolerated until its recent rebuilds exceed both this number and this time.
  static constexpr std::uint32_t free_rebuilds = 3;
  static constexpr std::int64_t free_rebuild_ns = 50'000'000;

  struct UserRequests {
    std::uint32_t actor_type = 0;
    std::uint32_t message_type = 0;
    friend auto operator<=>(const UserRequests&, const UserRequests&) = default;
  };
  using Target = std::variant<Skip::Request, UserRequests, HandlerBan>;
  enum class Cause : std::uint8_t { crash, leak, rebuilds };

  struct ActiveBan {
    Target target;
    Cause cause = Cause::crash;
    InvocationId invocation;  ///< The one that started the ban.
    std::int64_t left_ns = 0;
  };

  /// Returns an object that never has a ban.
  [[nodiscard]] static const Bans& none();
  /// Returns true for all users, and for all actors.
  [[nodiscard]] static bool is_wide(const Target& target);

  /// Starts the ban that continues `skip`, if there is one. Call for the recent skips, oldest first.
  void ban_after(const Skip& skip, std::int64_t start_ns);
  /// Starts a ban that rests on a measurement. Returns false, without a change, if the target is banned already or this
  /// member could not apply the ban.
  bool ban(const Target& target, Cause cause, const InvocationId& invocation, std::int64_t now_ns);
  /// Ends the bans that `invocation` has started. A further ban of the same target still lasts twice as long.
  void unban(const InvocationId& invocation);
  /// Returns the crashes whose bans unban() has ended.
  [[nodiscard]] std::vector<InvocationId> unbanned() const;
  [[nodiscard]] std::vector<ActiveBan> active(std::int64_t now_ns) const;

  /// Adds the memory that a trap has leaked. Returns true if it has leaked any, and the sum exceeds the limit.
  [[nodiscard]] bool add_leak(std::int64_t bytes);
  /// Adds a rebuild that `handler` has caused. Returns true if its rebuilds take more than a tenth of the time, and
  /// `principal` has caused another of them.
  [[nodiscard]] bool add_rebuild(const HandlerBan& handler, std::uint64_t principal, std::int64_t cost_ns,
                                 std::int64_t now_ns);

  [[nodiscard]] bool has_bans(std::int64_t now_ns) const {
    return now_ns < last_end_ns_.load(std::memory_order_relaxed);
  }
  [[nodiscard]] bool rejects(const Skip::Request& request, std::int64_t now_ns) const;

  /// Returns false if enforce() would change nothing, and has last returned an empty list.
  [[nodiscard]] bool needs_enforcing(bool leads) const {
    return has_handler_bans_.load(std::memory_order_relaxed) || leads != leads_.load(std::memory_order_relaxed);
  }
  /// Notes whether this member leads, and returns the payload of its batch_limits records. Call from one thread.
  [[nodiscard]] std::vector<HandlerBan> enforce(bool leads, std::int64_t now_ns);

 private:
  struct Ban {
    std::int64_t period_ns = 0;
    std::int64_t end_ns = INT64_MIN;
    Cause cause = Cause::crash;
    InvocationId invocation = {};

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

  // These functions need the mutex.
  [[nodiscard]] bool is_banned(const Target& target, std::int64_t now_ns) const;
  [[nodiscard]] std::vector<HandlerBan> handler_bans(std::int64_t now_ns) const;
  bool start(const Target& target, Cause cause, const InvocationId& invocation, std::int64_t now_ns);

  // The atomics are written under the mutex. They are relaxed, because the mutex orders the bans.
  std::atomic<std::int64_t> last_end_ns_{INT64_MIN};
  std::atomic<bool> has_handler_bans_{false};
  std::atomic<bool> leads_{false};
  mutable std::mutex mutex_;  // Guards the members below.
  mutable std::map<Target, Ban> bans_;
  std::int64_t leaked_bytes_ = 0;
  std::map<HandlerBan, Rebuilds> rebuilds_;
};

}  // namespace lockstep
