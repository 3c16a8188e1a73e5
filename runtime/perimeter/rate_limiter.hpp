// SPDX-License-Identifier: Apache-2.0
#pragma once

/// Limits the rate of each principal on one node, over all its connections and protocols. Each address of an anonymous
/// client counts as one principal. A principal that has been idle may send one second's worth at once. This is the
/// generic cell rate algorithm (ITU-T I.371), whose whole state is one time.
///
/// An error costs the node more than it costs the client. Beyond 100 errors at once, each therefore pauses the
/// principal's offending connections for one more millisecond, up to a second.

#include <atomic>
#include <cstddef>
#include <cstdint>
#include <map>
#include <memory>
#include <mutex>
#include <set>
#include <utility>

#include "lockstep/address.hpp"
#include "runtime/core/agent.hpp"

namespace lockstep {

class Connection;

/// What one principal has used. Each time is the monotonic time at which the principal has its whole burst again. The
/// atomics are relaxed, because they guard no data.
struct RateUsage {
  Principal principal = anonymous;
  bool is_exempt = false;
  std::uint32_t max_subscriptions = 0;
  std::atomic<std::int64_t> messages_ns{0};
  std::atomic<std::int64_t> hellos_ns{0};
  std::atomic<std::int64_t> errors_ns{0};
  std::atomic<std::uint32_t> subscriptions{0};  ///< Maintained by Subscriptions.
};

/// The RateUsage of all principals, which the client I/O threads of a node share. Thread-safe.
class RateTable {
 public:
  /// A principal may hold this many subscriptions and live queries, or as many as it may open in a second.
  static constexpr std::uint32_t min_subscriptions = 256;

  /// `per_second` must be positive.
  RateTable(std::uint32_t per_second, std::set<Principal> exempt)
      : per_second_(per_second), exempt_(std::move(exempt)) {}

  [[nodiscard]] std::uint32_t per_second() const { return per_second_; }
  /// Takes a lock. `source` tells anonymous clients apart.
  [[nodiscard]] std::shared_ptr<RateUsage> find(Principal principal, std::uint64_t source, std::int64_t now_ns);
  [[nodiscard]] std::size_t size() const;

 private:
  using Key = std::pair<Principal, std::uint64_t>;
  void forget_idle(std::int64_t now_ns);

  const std::uint32_t per_second_;
  const std::set<Principal> exempt_;
  mutable std::mutex mutex_;  // Guards the fields below.
  std::map<Key, std::shared_ptr<RateUsage>> usage_;
  Key next_examined_;
};

/// Applies a RateTable to the connections of one client I/O thread. That thread only.
class RateLimiter {
 public:
  /// The least limit on hellos that are journaled. They are counted apart, so that a principal at its limit keeps its
  /// sessions alive.
  static constexpr std::uint32_t min_hellos_per_second = 100;

  /// Nothing is limited if `table` is null. `now` is the time of the thread's current poll.
  RateLimiter(std::shared_ptr<RateTable> table, const Now& now) : table_(std::move(table)), now_(now) {}

  /// Counts a request, query or subscription, and returns 0. If the principal is at its limit, counts nothing and
  /// returns the time to wait in milliseconds, which is at most 1,000. It may then set ConnectionRate::wait_until_ns().
  [[nodiscard]] std::uint32_t count_message(Connection& connection) {
    if (table_ == nullptr) [[likely]]
      return 0;
    return count(connection, &RateUsage::messages_ns, table_->per_second());
  }
  /// Like count_message(), for a hello that opens, resumes or keeps a session.
  [[nodiscard]] std::uint32_t count_hello(Connection& connection);
  /// These functions undo a successful count, for a frame that has to wait and will be counted again.
  void refund_message(Connection& connection);
  void refund_hello(Connection& connection);

 private:
  using Field = std::atomic<std::int64_t> RateUsage::*;
  [[nodiscard]] std::uint32_t count(Connection& connection, Field field, std::uint32_t per_second);
  void count_error(Connection& connection) const;
  [[nodiscard]] std::uint32_t hellos_per_second() const;

  std::shared_ptr<RateTable> table_;
  const Now& now_;
};

}  // namespace lockstep
