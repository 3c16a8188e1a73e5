// SPDX-License-Identifier: Apache-2.0
#pragma once

/// Intrusive list of connections with an incomplete handshake or frame. All have the same timeout, so appending keeps
/// the list sorted by deadline. Remove a connection before releasing it. Client I/O thread only.

#include <cstdint>
#include <limits>

#include "runtime/perimeter/connection.hpp"

namespace lockstep {

class FrameDeadlines {
 public:
  explicit FrameDeadlines(std::int64_t allowed_ns) : allowed_ns_(allowed_ns) {}

  /// Starts or restarts the connection's timeout.
  void start(Connection& connection, std::int64_t now_ns) {
    stop(connection);
    connection.frame_deadline_ns = now_ns + allowed_ns_;
    connection.deadline_prev = last_;
    (last_ != nullptr ? last_->deadline_next : first_) = &connection;
    last_ = &connection;
  }
  void stop(Connection& connection) {
    if (connection.frame_deadline_ns == 0) return;
    Connection* const before = connection.deadline_prev;
    Connection* const next = connection.deadline_next;
    (before != nullptr ? before->deadline_next : first_) = next;
    (next != nullptr ? next->deadline_prev : last_) = before;
    connection.deadline_prev = connection.deadline_next = nullptr;
    connection.frame_deadline_ns = 0;
  }
  /// Returns a connection whose deadline has passed, or nullptr.
  [[nodiscard]] Connection* overdue(std::int64_t now_ns) const {
    return first_ != nullptr && first_->frame_deadline_ns <= now_ns ? first_ : nullptr;
  }
  [[nodiscard]] std::int64_t next_ns() const {
    return first_ != nullptr ? first_->frame_deadline_ns : std::numeric_limits<std::int64_t>::max();
  }

 private:
  std::int64_t allowed_ns_;
  Connection* first_ = nullptr;
  Connection* last_ = nullptr;
};

}  // namespace lockstep
