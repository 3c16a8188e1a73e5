// SPDX-License-Identifier: Apache-2.0
#pragma once

/// ClusterClock supplies cluster time, from which a node takes its timestamps. Timestamps never decrease, so one wrong
/// reading of the wall clock would be permanent. Cluster time is therefore the host's boot clock, which is monotonic
/// and counts suspends, plus an offset. A periodic check steers the offset towards a reference: the wall clock on a
/// sole voter, or the voters' median on a leader (cluster/transport/clock_watch.hpp).
///
/// * A difference within `tolerance_ns` is slewed: cluster time runs up to 10% faster or slower.
/// * A larger difference is a jump. It is ignored until it satisfies the JumpPolicy, or an operator accepts it.
/// * A forward jump is then applied at once. A backward jump is slewed, so that timers keep firing.
///
/// The Clock functions, status() and request_accept() are thread-safe. Call the others on the sequencer's thread. The
/// relaxed atomics publish no other data.

#include <atomic>
#include <cstdint>
#include <optional>

#include "base/clock.hpp"
#include "journal/format/hard_state.hpp"

namespace lockstep {

/// Lower and upper bounds on the offset of another clock from the local boot clock. The bounds differ by the time that
/// it took to read the other clock.
struct ClockOffset {
  std::int64_t low_ns = 0;
  std::int64_t high_ns = 0;
};

/// Decides which jumps of the reference clock are accepted without an operator's approval.
struct JumpPolicy {
  std::int64_t delay_ns = 0;  ///< How long a jump must persist before it is accepted.
  std::int64_t max_ns = INT64_MAX;
};

struct ClockStatus {
  std::int64_t ahead_ns = 0;  ///< The local wall clock minus cluster time.
  bool alarm = false;         ///< `ahead_ns` exceeds tolerance_ns in either direction.
  std::uint64_t alarms_total = 0;
  bool is_accepting = false;  ///< An operator has approved a clock jump, which has not been applied yet.
  bool is_measured = false;   ///< Cluster time has been known, so `ahead_ns` has a meaning.
};

class ClusterClock final : public Clock {
 public:
  static constexpr std::int64_t tolerance_ns = 5'000'000'000;
  static constexpr std::int64_t check_interval_ns = 500'000'000;
  /// The latest supported time, which is in the year 2223. The limit prevents overflow in clock offset calculations.
  static constexpr std::int64_t max_time_ns = 8'000'000'000'000'000'000;

  /// Creates a clock that derives cluster time from `host`. `policy` decides which jumps of the local wall clock
  /// steer_to_wall() accepts, and after what delay.
  explicit ClusterClock(Clock& host, const JumpPolicy& policy = {}) : host_(host), policy_(policy) {}

  /// Returns cluster time, at the cost of one reading of the host's clock. Returns 0 before set().
  std::int64_t real_ns() override;
  std::int64_t steady_ns() override { return host_.steady_ns(); }
  std::int64_t boot_ns() override { return host_.boot_ns(); }
  [[nodiscard]] std::int64_t wall_ns();
  /// Returns cluster time if it is running, and otherwise the wall clock. Thread-safe.
  [[nodiscard]] std::int64_t real_or_wall_ns();
  [[nodiscard]] ClockOffset wall_offset();

  /// Returns true if cluster time is running: set() has been called, and no expire_after() deadline has passed.
  [[nodiscard]] bool is_set() { return is_set_ && boot_ns() <= expiry_ns_.load(std::memory_order_relaxed); }
  /// Sets cluster time from a reading of another clock, whose true value lies within `range`. Makes the smallest change
  /// that brings cluster time into that range. If cluster time is not set, starts from the wall clock.
  void set(const ClockOffset& range);
  /// Sets the cluster time of a sole voter. Accepts a wall clock that is any distance ahead of `journal_time_ns`, so
  /// that the node can restart after a long downtime. If `previous`, the boot_clock() of the last run, shows that the
  /// wall clock has jumped, steer_to_wall() first waits 10 seconds for it to be corrected.
  void start_from_wall(std::int64_t journal_time_ns, const BootClock& previous);
  [[nodiscard]] BootClock boot_clock() { return {host_.boot_id(), offset_ns()}; }
  /// Makes cluster time stop advancing `after_ns` from now. The next set() restarts it. Calling this function again
  /// replaces the deadline, and nullopt removes it. A member renews the deadline regularly, so that a jump of its boot
  /// clock cannot move cluster time far.
  void expire_after(std::optional<std::int64_t> after_ns);
  /// Ensures that cluster time is at least `time_ns`, the journal's last timestamp.
  void raise_to(std::int64_t time_ns);
  /// Moves cluster time towards `reference`. If an operator has accepted a clock jump (request_accept()), moves it to
  /// the local wall clock instead.
  void steer(const ClockOffset& reference, const JumpPolicy& policy);
  void steer_to_wall();
  /// Measures how far the local wall clock is from cluster time. Logs when the two start or stop disagreeing.
  void update_alarm();

  /// Asks the next steer() to move cluster time forward to the local wall clock. `false` withdraws the request.
  void request_accept(bool wanted = true) { is_accepting_.store(wanted, std::memory_order_release); }
  [[nodiscard]] ClockStatus status() const;

 private:
  struct Jump {
    std::int64_t offset_ns = 0;
    std::int64_t since_ns = 0;
  };

  [[nodiscard]] std::int64_t offset_ns() const { return offset_ns_.load(std::memory_order_relaxed); }
  [[nodiscard]] std::int64_t distance_ns(const ClockOffset& to) const;
  void move_by(std::int64_t by_ns) { offset_ns_.store(offset_ns() + by_ns, std::memory_order_relaxed); }
  void step_forward(std::int64_t by_ns, const char* reason);

  Clock& host_;
  JumpPolicy policy_;
  std::atomic<std::int64_t> offset_ns_ = 0;
  std::atomic<std::int64_t> expiry_ns_ = 0;  ///< Cluster time stops advancing when the boot clock reaches this value.
  bool is_set_ = false;
  bool doubts_wall_ = false;  ///< The wall clock jumped while the node was down, and cluster time has not followed.
  std::int64_t steered_at_ns_ = 0;
  std::optional<Jump> jump_;
  std::atomic<bool> is_accepting_ = false;
  std::atomic<std::int64_t> ahead_ns_ = 0;
  std::atomic<std::uint64_t> alarms_total_ = 0;
  std::atomic<bool> is_measured_ = false;
};

}  // namespace lockstep
