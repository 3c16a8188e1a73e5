// SPDX-License-Identifier: Apache-2.0
#pragma once

/// What the parts of a perimeter keep for each connection. Each class has one owner, which is its friend. Other
/// classes use only its public functions. Client I/O thread only.

#include <cstddef>
#include <cstdint>
#include <list>
#include <memory>
#include <string>
#include <utility>
#include <vector>

#include "runtime/core/turn_queue.hpp"
#include "runtime/perimeter/conversion.hpp"
#include "runtime/perimeter/deadline_list.hpp"
#include "runtime/perimeter/keyed_requests.hpp"

namespace lockstep {

struct RateUsage;

/// What a connection's input waits for.
enum class Wait : std::uint8_t {
  none,
  turn,        ///< Other connections have their turns first.
  rate,        ///< The client keeps exceeding its rate limit.
  capacity,    ///< The node's request or query queue is full.
  replies,     ///< The connection has reached its limit of requests in flight.
  token,       ///< Another thread verifies the client's signed token.
  conversion,  ///< Another thread converts the client's next request.
  handover,    ///< The node is upgrading, and the new executable will process the input.
  close,       ///< The connection is going to close, and its input is never processed.
};

class InputWait {
 public:
  [[nodiscard]] Wait reason() const { return reason_; }
  /// If not 0, the next request may have been waiting in the node or its kernel since this cluster time.
  [[nodiscard]] std::int64_t oldest_input_ns() const { return oldest_input_ns_; }
  /// Returns the total length of the waits that have ended.
  [[nodiscard]] std::int64_t total_ns() const { return total_ns_; }

 private:
  friend class InputScheduler;

  Wait reason_ = Wait::none;
  bool reads_socket_ = true;
  std::int64_t oldest_input_ns_ = 0;
  std::int64_t began_ns_ = 0;  // Monotonic times of the latest wait.
  std::int64_t ended_ns_ = 0;
  std::int64_t total_ns_ = 0;
  TurnLink<Connection> turn_;
};

/// The time that a client has to send the rest of a frame or of its handshake.
class FrameTimeout {
  friend class FrameTimeouts;

  DeadlineLink deadline_;
  std::int64_t earlier_waits_ns_ = 0;  // InputWait::total_ns() when the timeout began.
  bool has_expired_ = false;
};

class ConnectionOutput {
 public:
  /// Above this amount of unsent output, a client's further commands and queries wait.
  static constexpr std::size_t comfortable_bytes = 256U << 10U;

  [[nodiscard]] std::size_t unsent_bytes() const { return sending_.size() - sent_bytes_ + next_.size(); }
  [[nodiscard]] std::size_t memory_bytes() const { return sending_.capacity() + next_.capacity(); }
  /// Returns true if the next Outbox::flush() will visit the connection.
  [[nodiscard]] bool awaits_flush() const { return awaits_flush_; }

 private:
  friend class Outbox;

  std::string next_;            // Follows sending_.
  std::string sending_;         // Must not change while a send is in flight.
  std::size_t sent_bytes_ = 0;  // At the start of sending_.
  DeadlineLink deadline_;       // Of the send in flight.
  bool has_send_in_flight_ = false;
  bool awaits_flush_ = false;
};

/// A connection's large request, and its replies that wait for a conversion or behind a reply that does.
class ConnectionConversions {
 public:
  /// A codec sets this for a request that is too large to convert at once.
  void set_request(std::shared_ptr<Conversion> conversion) { request_ = std::move(conversion); }
  [[nodiscard]] const std::shared_ptr<Conversion>& request() const { return request_; }
  [[nodiscard]] bool has_unconverted_request() const { return request_ != nullptr && !request_->is_done; }

  [[nodiscard]] std::size_t reply_bytes() const { return reply_bytes_; }
  [[nodiscard]] std::size_t memory_bytes() const {
    return reply_bytes_ + (request_ != nullptr ? request_->memory_bytes : 0);
  }

 private:
  friend class ConversionQueue;

  std::shared_ptr<Conversion> request_;
  std::list<std::vector<std::byte>> replies_;  // Frames from the executors.
  std::size_t reply_bytes_ = 0;
  TurnLink<Connection> turn_;
};

/// What a connection uses of the resources that all clients share.
class ConnectionUsage {
 public:
  /// Call when the connection has done something for its client. An unused connection is evicted first.
  void note_use(std::int64_t steady_ns, std::uint64_t uses = 1) {
    uses_ += uses;
    last_use_ns_ = steady_ns;
  }

 private:
  friend class ClientShares;

  bool is_counted_ = false;
  bool has_slot_ = false;
  bool is_identified_ = false;  // The kind of that slot.
  std::uint64_t uses_ = 0;
  std::int64_t last_use_ns_ = 0;
  std::size_t memory_bytes_ = 0;
  std::uint32_t window_ = 0;  // Requests that the connection may have in flight even if the node is busy.
  std::uint32_t burst_ = 0;   // Requests that the connection may have in flight if the node is idle.
};

class ConnectionRate {
 public:
  /// Returns what the client's principal has used, or null if nothing has been counted.
  [[nodiscard]] const std::shared_ptr<RateUsage>& usage() const { return usage_; }
  /// If not 0, the input must wait until this monotonic time.
  [[nodiscard]] std::int64_t wait_until_ns() const { return wait_until_ns_; }
  void end_wait() { wait_until_ns_ = 0; }

 private:
  friend class RateLimiter;

  std::shared_ptr<RateUsage> usage_;
  std::int64_t wait_until_ns_ = 0;
};

/// Counts a connection's subscriptions and live queries.
class ConnectionSubscriptions {
 public:
  [[nodiscard]] bool empty() const { return count_ == 0; }

 private:
  friend class Subscriptions;

  std::uint32_t count_ = 0;
};

/// The handshake and the session of a connection that uses the native protocol.
class NativeSession {
 public:
  /// Returns the id of the client's resumable session, or 0 if it has none.
  [[nodiscard]] std::uint64_t id() const { return id_; }
  /// Returns true once the client has sent its hello frame.
  [[nodiscard]] bool has_handshake() const { return has_handshake_; }
  /// Returns true if the handshake has agreed on any of these wire capabilities.
  [[nodiscard]] bool has_capability(std::uint32_t capabilities) const { return (capabilities_ & capabilities) != 0; }
  [[nodiscard]] std::size_t memory_bytes() const { return keyed_.memory_bytes(); }
  /// Frees the memory that is not in use.
  void shrink() { keyed_.shrink(); }

  /// Notes that the connection switches from HTTP. `is_host_known` tells whether an anonymous client may use its Host.
  void note_http_upgrade(bool is_host_known) {
    is_on_http_port_ = true;
    is_host_known_ = is_host_known;
  }

 private:
  friend class NativeCodec;

  bool has_handshake_ = false;
  bool is_opening_ = false;  // The record that opens or resumes the session has not executed.
  bool is_on_http_port_ = false;
  bool is_host_known_ = true;
  std::uint32_t capabilities_ = 0;
  std::uint32_t expiry_ms_ = 0;  // What the client chose, or 0.
  std::uint64_t id_ = 0;
  std::uint64_t secret_ = 0;  // The client must present it to resume the session.
  KeyedRequests keyed_;       // They count as in flight.
};

}  // namespace lockstep
