// SPDX-License-Identifier: Apache-2.0
#pragma once

/// Has the large requests and replies of one client I/O thread converted on other threads (conversion.hpp), so that
/// they delay no other connection. One request and one reply are converted at a time. Clients take turns, and so do the
/// connections of each client. A connection's replies keep their order. Client I/O thread only.

#include <cstddef>
#include <cstdint>
#include <functional>
#include <list>
#include <optional>
#include <span>
#include <vector>

#include "runtime/core/turn_queue.hpp"
#include "runtime/perimeter/client_shares.hpp"
#include "runtime/perimeter/connection.hpp"
#include "runtime/perimeter/conversion.hpp"
#include "runtime/perimeter/input_scheduler.hpp"
#include "runtime/perimeter/poll_budget.hpp"
#include "runtime/perimeter/subscriptions.hpp"

namespace lockstep {

class ConversionQueue {
 public:
  struct Parts {
    ConnectionTable& connections;
    const ClientShares& shares;
    InputScheduler& scheduler;
    Subscriptions& subscriptions;
    const PollBudget& budget;
    const Now& now;
  };
  /// Passes a frame from an executor to its connection's codec.
  using Deliver = std::function<void(Connection& connection, std::span<const std::byte> frame)>;

  /// See ConversionRunner for `uses_threads`.
  ConversionQueue(const Parts& parts, bool uses_threads)
      : parts_(parts), request_runner_(uses_threads), reply_runner_(uses_threads) {}

  /// Makes the connection's input wait until the request that its codec has set is converted.
  void add_request(Connection& connection);
  /// Returns false if a frame of this size certainly need not wait. It saves the call of add_reply().
  [[nodiscard]] bool may_take_reply(std::size_t frame_bytes) const { return frame_bytes > max_direct_bytes_; }
  /// Takes a frame that must wait for a conversion, and returns true. Returns false for any other frame.
  [[nodiscard]] bool add_reply(Connection& connection, std::span<const std::byte> frame);
  /// Forgets a connection that has closed. Returns its waiting frames.
  [[nodiscard]] std::list<std::vector<std::byte>> remove(Connection& connection);

  /// Collects the finished conversions, and starts the next ones. Returns the amount of work done.
  int poll(const Deliver& deliver);
  /// Returns the monotonic time at which to call poll(), or INT64_MAX if nothing is converted or waits.
  [[nodiscard]] std::int64_t deadline_ns() const { return deadline_ns_; }

  void audit(const Connection& connection) const;

 private:
  struct Message {
    std::uint32_t type;
    std::span<const std::byte> bytes;
  };

  static TurnLink<Connection>& turn_of(Connection& connection) { return connection.conversions.turn_; }

  [[nodiscard]] std::optional<Message> message_to_convert(const Connection& connection,
                                                          std::span<const std::byte> frame) const;
  int deliver_replies(const Deliver& deliver);
  [[nodiscard]] std::vector<std::byte> take_oldest_reply(Connection& connection);

  Parts parts_;
  std::size_t max_direct_bytes_ = Conversion::max_inline_bytes;  // 0 while any reply waits.
  std::int64_t deadline_ns_ = INT64_MAX;
  ConversionRunner request_runner_;
  RouteId converting_for_ = RouteId::none;  // The connection whose request is in request_runner_.
  ConversionRunner reply_runner_;
  int polls_to_skip_ = 0;
  TurnQueue<Connection, turn_of> with_replies_;
};

}  // namespace lockstep
