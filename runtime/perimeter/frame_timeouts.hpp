// SPDX-License-Identifier: Apache-2.0
#pragma once

/// Limits the time in which a client must complete its handshake, and each frame that it has begun.
///
/// The rest of a waiting connection's frame may be unread in the socket buffer, so the timeout is enforced only after
/// the wait. A client can cause a short wait at will. It gets a new timeout only if waits took half of the last one.
/// No wait excuses a client that has not authenticated, or whose token is being verified.
///
/// Client I/O thread only.

#include <cstdint>
#include <utility>

#include "runtime/perimeter/codec.hpp"
#include "runtime/perimeter/connection.hpp"
#include "runtime/perimeter/deadline_list.hpp"

namespace lockstep {

class FrameTimeouts {
 public:
  explicit FrameTimeouts(std::int64_t timeout_ns) : deadlines_(timeout_ns) {}

  /// Starts, stops or enforces the connection's timeout. Returns false if the connection must close.
  [[nodiscard]] bool update(Connection& connection, bool has_finished_frame, std::int64_t steady_ns) {
    const bool is_authenticated = connection.identity.is_authenticated();
    const bool must_send = owes_bytes(connection);

    // Frames do not restart the timeout before authentication, or a stranger could keep its connection for ever.
    const bool stops_timeout = !must_send || (has_finished_frame && is_authenticated);
    if (stops_timeout) {
      stop(connection);
      connection.timeout.has_expired_ = false;
    }
    if (!must_send || !connection.takes_input()) return true;

    const bool is_stranger = !is_authenticated || connection.wait.reason() == Wait::token;
    const bool is_excused = connection.wait.reason() != Wait::none && !is_stranger;
    if (is_excused || Deadlines::contains(connection)) return true;

    const bool has_expired = std::exchange(connection.timeout.has_expired_, false);
    const std::int64_t waits_ns = connection.wait.total_ns() - connection.timeout.earlier_waits_ns_;
    const bool deserves_more_time = !is_stranger && waits_ns >= deadlines_.allowed_ns() / 2;
    if (has_expired && !deserves_more_time) return false;

    connection.timeout.earlier_waits_ns_ = connection.wait.total_ns();
    deadlines_.start(connection, steady_ns);
    return true;
  }
  void stop(Connection& connection) { deadlines_.stop(connection); }

  /// Returns a connection whose timeout has just expired, or null. The caller must call update() for it.
  [[nodiscard]] Connection* next_expired(std::int64_t steady_ns) {
    Connection* const connection = deadlines_.overdue(steady_ns);
    if (connection == nullptr) return nullptr;

    stop(*connection);
    connection->timeout.has_expired_ = true;
    return connection;
  }
  /// Returns the monotonic time of the next expiry.
  [[nodiscard]] std::int64_t deadline_ns() const { return deadlines_.next_ns(); }
  [[nodiscard]] static bool is_running(Connection& connection) { return Deadlines::contains(connection); }
  /// Returns for how long the client has kept the node waiting for bytes.
  [[nodiscard]] std::int64_t stalled_ns(Connection& connection, std::int64_t steady_ns) const {
    return connection.wait.reason() == Wait::none ? deadlines_.waited_ns(connection, steady_ns) : 0;
  }

 private:
  static DeadlineLink& deadline_of(Connection& connection) { return connection.timeout.deadline_; }
  using Deadlines = DeadlineList<deadline_of>;

  /// Commands that await output are exempt, because the node delays them, and the send timeout applies meanwhile.
  [[nodiscard]] static bool owes_bytes(const Connection& connection) {
    if (!connection.identity.is_authenticated()) return true;
    if (connection.codec().traits.has_sessions && !connection.session.has_handshake()) return true;
    return !connection.input.awaits_output() && (connection.input.has_pending() || connection.has_unfinished_request());
  }

  Deadlines deadlines_;
};

}  // namespace lockstep
