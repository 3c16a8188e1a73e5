// SPDX-License-Identifier: Apache-2.0
#pragma once

/// Decides whose input a client I/O thread processes next. Input that cannot be processed *waits*, still undecoded, for
/// one reason at a time (see Wait). When that reason has passed, the connection queues for a turn, so that it overtakes
/// no other. Only the connections that wait for capacity are retried before all turns, in their order.
///
/// The socket of a waiting connection is not read, which passes the backpressure on to the client. The exceptions are a
/// short wait for a turn, and a lingering close. The scheduler also estimates how long input has waited, because an
/// idempotency key can expire meanwhile. Client I/O thread only.

#include <cstddef>
#include <cstdint>
#include <set>
#include <span>
#include <utility>
#include <vector>

#include "base/metrics.hpp"
#include "runtime/core/agent.hpp"
#include "runtime/core/turn_queue.hpp"
#include "runtime/io/network.hpp"
#include "runtime/perimeter/client_shares.hpp"
#include "runtime/perimeter/connection.hpp"
#include "runtime/perimeter/intake.hpp"

namespace lockstep {

class InputScheduler {
 public:
  /// `pauses` counts the times that a socket is paused for backpressure. `now` is the time of the thread's current
  /// poll.
  InputScheduler(io::Network& network, const Intake& intake, const ClientShares& shares, Counter& pauses,
                 const Now& now)
      : network_(network), intake_(intake), shares_(shares), pauses_(pauses), now_(now) {}

  void set_wait(Connection& connection, Wait reason) {
    if (connection.wait.reason_ != reason) change_wait(connection, reason);
  }
  /// Queues the connection for a turn, if it waits for `reason`.
  void end_wait(Connection& connection, Wait reason) {
    if (connection.wait.reason_ == reason) change_wait(connection, Wait::turn);
  }
  /// Queues the connection for a turn, unless it waits already.
  void request_turn(Connection& connection) { end_wait(connection, Wait::none); }
  /// Ends the waits for a rate limit whose time has come.
  void end_rate_waits() {
    while (deadline_ns() <= now_.steady_ns) change_wait(*for_rate_.begin()->second, Wait::turn);
  }
  /// Returns the monotonic time at which the next wait for a rate limit ends.
  [[nodiscard]] std::int64_t deadline_ns() const { return for_rate_.empty() ? INT64_MAX : for_rate_.begin()->first; }

  /// Stops or resumes reading the socket. Call after the connection's unread bytes or its stage have changed.
  void update_reading(Connection& connection);
  /// Notes that the socket is about to close, so that it needs no pause.
  static void forget_socket(Connection& connection) { connection.wait.reads_socket_ = false; }

  /// Returns true if input waits for a turn or for capacity. The thread must then keep polling.
  [[nodiscard]] bool has_waiting_input() const { return !for_capacity_.empty() || !for_turn_.empty(); }
  /// Returns true while earlier input waits for capacity, so that further turns would be in vain. That does not hold
  /// during an upgrade, which lets queries pass.
  [[nodiscard]] bool is_node_full() const { return !for_capacity_.empty() && !intake_.is_paused(); }
  /// Returns true if neither this connection nor another has input that must come before its new bytes.
  [[nodiscard]] bool is_next_in_line(const Connection& connection) const {
    return connection.wait.reason_ == Wait::none && !connection.input.must_retry() && !has_turns() && !is_node_full();
  }

  [[nodiscard]] bool has_turns() const { return !for_turn_.empty(); }
  /// Lets the next client begin. The connections of one client share its turns.
  void change_client() { for_turn_.change_client(); }
  /// Requires has_turns().
  [[nodiscard]] Connection& next_turn() { return for_turn_.next(); }
  /// Returns the connection that has waited longest for capacity, or null.
  [[nodiscard]] Connection* first_for_capacity() const {
    return for_capacity_.empty() ? nullptr : for_capacity_.front();
  }
  [[nodiscard]] bool has_conversions() const { return !for_conversion_.empty(); }
  /// Returns a connection of the next client whose request must be converted. Requires has_conversions().
  [[nodiscard]] Connection& next_conversion() {
    for_conversion_.change_client();
    return for_conversion_.next();
  }

  // The age of input; see InputWait::oldest_input_ns().

  /// Call before the first poll after the process was suspended. `next` is the time of that poll.
  void note_suspension(const Now& next) {
    suspended_at_ns_ = now_.real_ns;
    caught_up_at_ns_ = next.steady_ns + 1'000'000'000;
  }
  /// Call when bytes arrive.
  void note_received(Connection& connection) {
    if (connection.wait.oldest_input_ns_ != 0 || now_.steady_ns < caught_up_at_ns_) [[unlikely]]
      estimate_age(connection);
  }
  /// Call when the codec has consumed all the bytes that the connection had.
  void note_all_consumed(Connection& connection) const;

  /// Asserts that each waiting connection is in the queue of its reason.
  void audit(std::span<const Connection> connections) const;

 private:
  static TurnLink<Connection>& turn_of(Connection& connection) { return connection.wait.turn_; }

  void change_wait(Connection& connection, Wait reason);
  void enqueue(Connection& connection);
  void dequeue(Connection& connection);
  void estimate_age(Connection& connection) const;

  io::Network& network_;
  const Intake& intake_;
  const ClientShares& shares_;
  Counter& pauses_;
  const Now& now_;
  std::int64_t suspended_at_ns_ = 0;  // Cluster time of the last poll before the latest suspension.
  std::int64_t caught_up_at_ns_ = 0;  // Monotonic time by which the input of that period has been received.

  std::vector<Connection*> for_capacity_;                    // Oldest first.
  std::set<std::pair<std::int64_t, Connection*>> for_rate_;  // By ConnectionRate::wait_until_ns().
  TurnQueue<Connection, turn_of> for_turn_;
  TurnQueue<Connection, turn_of> for_conversion_;
};

}  // namespace lockstep
