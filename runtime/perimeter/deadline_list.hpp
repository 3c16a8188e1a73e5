// SPDX-License-Identifier: Apache-2.0
#pragma once

/// An intrusive list of the connections that wait for one kind of event. All have the same timeout, so appending keeps
/// the list sorted by deadline. Remove a connection before releasing it. Client I/O thread only.

#include <cstdint>

namespace lockstep {

class Connection;

/// A connection's entry in a DeadlineList.
struct DeadlineLink {
  std::int64_t at_ns = 0;  ///< Monotonic deadline, or 0 if the connection is not in the list.
  Connection* previous = nullptr;
  Connection* next = nullptr;
};

template <DeadlineLink& (*link_of)(Connection&)>
class DeadlineList {
 public:
  explicit DeadlineList(std::int64_t allowed_ns) : allowed_ns_(allowed_ns) {}

  /// Starts or restarts the connection's timeout.
  void start(Connection& connection, std::int64_t now_ns) {
    stop(connection);
    link_of(connection) = {now_ns + allowed_ns_, last_, nullptr};
    next_of(last_) = &connection;
    last_ = &connection;
  }
  void stop(Connection& connection) {
    DeadlineLink& own = link_of(connection);
    if (own.at_ns == 0) return;

    next_of(own.previous) = own.next;
    previous_of(own.next) = own.previous;
    own = {};
  }

  [[nodiscard]] static bool contains(Connection& connection) { return link_of(connection).at_ns != 0; }
  [[nodiscard]] std::int64_t allowed_ns() const { return allowed_ns_; }
  /// Returns the time since start(), or 0 if the connection is not in the list.
  [[nodiscard]] std::int64_t waited_ns(Connection& connection, std::int64_t now_ns) const {
    return contains(connection) ? now_ns + allowed_ns_ - link_of(connection).at_ns : 0;
  }
  /// Returns a connection whose deadline has passed, or nullptr.
  [[nodiscard]] Connection* overdue(std::int64_t now_ns) const { return next_ns() <= now_ns ? first_ : nullptr; }
  [[nodiscard]] std::int64_t next_ns() const { return first_ != nullptr ? link_of(*first_).at_ns : INT64_MAX; }

 private:
  Connection*& next_of(Connection* entry) { return entry != nullptr ? link_of(*entry).next : first_; }
  Connection*& previous_of(Connection* entry) { return entry != nullptr ? link_of(*entry).previous : last_; }

  std::int64_t allowed_ns_;
  Connection* first_ = nullptr;
  Connection* last_ = nullptr;
};

}  // namespace lockstep
