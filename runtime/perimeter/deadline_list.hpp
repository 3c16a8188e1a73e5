// SPDX-License-Identifier: Apache-2.0
#pragma once

/// Intrusive list of the connections that wait for one kind of event. All have the same timeout, so appending keeps the
/// list sorted by deadline. Remove a connection before releasing it. Client I/O thread only.

#include <cstdint>

#include "runtime/perimeter/connection.hpp"

namespace lockstep {

template <DeadlineLink Connection::* link>
class DeadlineList {
 public:
  explicit DeadlineList(std::int64_t allowed_ns) : allowed_ns_(allowed_ns) {}

  /// Starts or restarts the connection's timeout.
  void start(Connection& connection, std::int64_t now_ns) {
    stop(connection);
    connection.*link = {now_ns + allowed_ns_, last_, nullptr};
    (last_ != nullptr ? (last_->*link).next : first_) = &connection;
    last_ = &connection;
  }
  void stop(Connection& connection) {
    DeadlineLink& own = connection.*link;
    if (own.at_ns == 0) return;
    (own.previous != nullptr ? (own.previous->*link).next : first_) = own.next;
    (own.next != nullptr ? (own.next->*link).previous : last_) = own.previous;
    own = {};
  }
  /// Returns the time since start(), or 0 if the connection is not in the list.
  [[nodiscard]] std::int64_t waited_ns(const Connection& connection, std::int64_t now_ns) const {
    return (connection.*link).at_ns == 0 ? 0 : now_ns + allowed_ns_ - (connection.*link).at_ns;
  }
  /// Returns a connection whose deadline has passed, or nullptr.
  [[nodiscard]] Connection* overdue(std::int64_t now_ns) const { return next_ns() <= now_ns ? first_ : nullptr; }
  [[nodiscard]] std::int64_t next_ns() const { return first_ != nullptr ? (first_->*link).at_ns : INT64_MAX; }

 private:
  std::int64_t allowed_ns_;
  Connection* first_ = nullptr;
  Connection* last_ = nullptr;
};

}  // namespace lockstep
