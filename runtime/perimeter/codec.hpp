// SPDX-License-Identifier: Apache-2.0
#pragma once

/// The interface between the perimeter and a client protocol. A codec decodes requests and encodes replies, but
/// performs no I/O. Each client I/O thread has one codec per protocol, and calls it once per turn or reply. A turn
/// offers at most 8 KiB of new input (poll_budget.hpp), so a codec needs no limit of its own on its work.

#include <algorithm>
#include <cstddef>
#include <cstdint>
#include <memory>
#include <optional>
#include <span>
#include <string>
#include <string_view>

#include "base/metrics.hpp"
#include "lockstep/trap.hpp"
#include "lockstep/wire.hpp"
#include "runtime/core/agent.hpp"
#include "runtime/core/conditions.hpp"
#include "runtime/core/frames.hpp"
#include "runtime/core/largest_holders.hpp"
#include "runtime/perimeter/connection.hpp"
#include "runtime/perimeter/intake.hpp"

namespace lockstep {

class Authenticator;
class Codec;
class Outbox;
class RateLimiter;
class Subscriptions;

struct Consumed {
  enum class Then : std::uint8_t {
    more,                 ///< More input is needed.
    wait_capacity,        ///< Retry the remaining bytes when the sequencer or executor has capacity.
    wait_replies,         ///< Retry the remaining bytes after in-flight requests complete.
    wait_token,           ///< Retry the remaining bytes once the token in them has been verified.
    wait_conversion,      ///< Retry the remaining bytes once the request has been converted.
    wait_output,          ///< Retry the remaining bytes after the client has read some replies.
    close_after_replies,  ///< Complete in-flight requests, then close.
    close_after_flush,    ///< Flush the output, then close.
    /// Like close_after_flush, but first discard input for a while. Closing with unread input sends a TCP reset, which
    /// can make the client lose the response.
    linger,
  };
  std::size_t bytes = 0;
  Then then = Then::more;

  /// Returns true if the codec has left a complete request in the input.
  [[nodiscard]] bool must_retry() const {
    return then == Then::wait_capacity || then == Then::wait_replies || then == Then::wait_token ||
           then == Then::wait_conversion;
  }
};

[[nodiscard]] inline std::string_view disk_full_text() {
  return row_of(Condition::disk_full).client_error;
}
[[nodiscard]] inline std::string_view memory_full_text() {
  return row_of(Condition::memory_full).client_error;
}

struct CodecLimits {
  std::uint32_t max_in_flight = 4096;  ///< Reading from a connection pauses at this many outstanding requests.
  std::uint32_t reply_window = 1024;   ///< Number of recent requests that a client may retry.
  std::uint32_t session_expiry_ms = 60'000;
  std::uint64_t cluster_tag = 0;  ///< See wire::HelloOk.
  std::uint32_t idempotency_window_ms = 0;
  std::int64_t max_key_wait_ns = INT64_MAX;  ///< See max_key_wait_ns() in runtime/core/genesis.hpp.
  /// Until this cluster time, a request that this release rejects may be the retry of one that an earlier release ran.
  std::int64_t old_retries_until_ns = 0;

  /// Returns true if the connection's next request must not run, because its idempotency key may have expired.
  [[nodiscard]] bool has_key_waited_too_long(const Connection& connection, std::int64_t now_ns) const {
    const std::int64_t oldest_ns = connection.wait.oldest_input_ns();
    return oldest_ns != 0 && now_ns - oldest_ns > max_key_wait_ns;
  }

  /// Returns the limit on in-flight requests per native-protocol connection. It never exceeds the number of replies
  /// cached per session (`reply_window`), so every in-flight request can be retried.
  [[nodiscard]] std::uint32_t native_in_flight() const { return std::min(max_in_flight, reply_window); }
};

/// Client traffic counters. Written by the client I/O thread; readable from any thread.
struct PerimeterMetrics {
  Counter connections;            ///< Connections currently open.
  Counter forwarded_connections;  ///< Those that are forwarded to the leader, or wait for it.
  Counter connections_total;
  Counter connections_rejected_total;  ///< Closed because of max_connections.
  Counter memory_bytes;                ///< Size of the buffers of all connections.
  Counter cut_off_total;               ///< Clients disconnected for not reading replies or holding too much memory.
  Counter overdue_total;               ///< Clients disconnected by the frame or handshake timeout.
  Counter useless_total;               ///< Clients disconnected for sending only useless input.
  Counter spent_budgets_total;         ///< Polls that used their whole PollBudget.
  Counter received_bytes_total;
  Counter sent_bytes_total;
  Counter requests_total;
  Counter queries_total;
  Counter session_records_total;  ///< Session open, resume and close records submitted.
  Counter replies_total;
  Counter subscriptions;
  Counter subscriptions_rejected_total;  ///< Because the client had its share.
  Counter stream_events_total;
  Counter stream_gaps_total;
  Counter outstanding_total;                     ///< Requests still in flight at the shutdown deadline.
  Counter orphans_total;                         ///< Replies dropped because the connection had closed.
  Counter pauses_total;                          ///< Times that the node stopped reading a socket for backpressure.
  Counter errors_total[wire::wire_error_count];  ///< Error counts, indexed by WireError.
  LatencyHistogram request_latency;
  LargestHolders connection_holders;
  LargestHolders subscription_holders;

  /// Counts an error that a codec sends, and notes in the connection if it is the client's fault.
  void count_error(Connection& connection, wire::WireError error);
};

/// The parts of one client I/O thread that a codec uses. They outlive the codec.
struct CodecContext {
  const Application& application;
  io::Network& network;
  Authenticator& authenticator;
  Intake& intake;
  Outbox& outbox;
  Subscriptions& subscriptions;
  PerimeterMetrics& metrics;
  const CodecLimits& limits;
  RateLimiter& rates;
  Codec& native;   ///< Another codec may hand a connection over to this one.
  const Now& now;  ///< The time of the current poll.
};

/// Why the node cannot go on serving a connection.
enum class Interruption : std::uint8_t {
  leadership_lost,  ///< Requests in flight may or may not commit.
  disk_full,        ///< Requests in flight wait for a journal write, and may still execute.
  credential_revoked,
  principal_blocked,
  token_expired,
  shutdown,
};

class Codec {
 public:
  struct Traits {
    std::string_view name;            ///< Identifies the protocol to the next executable in an upgrade.
    std::uint32_t max_in_flight = 1;  ///< Per connection.
    /// A connection starts with a handshake, and its client reconnects and retries by itself.
    bool has_sessions = false;
    /// Closing after a normal reply is routine, so the client gets the full send timeout to read that reply.
    bool closes_routinely = false;
    bool has_token_per_request = false;
    bool wants_seq = false;  ///< The reply to a journaled request must have ReplyFrame::has_seq.
  };
  /// The effect of a reply or an interruption on a connection.
  struct Answered {
    std::uint32_t requests = 0;  ///< The number of requests that are no longer in flight.
    bool closes = false;         ///< The connection must close once its output is sent.
  };

  explicit Codec(const Traits& protocol) : traits(protocol) {}
  Codec(const Codec&) = delete;
  Codec& operator=(const Codec&) = delete;
  virtual ~Codec() = default;

  /// Consumes complete requests from the start of `bytes`, and adds those that it submits to Connection::requests.
  [[nodiscard]] virtual Consumed consume(Connection& connection, std::span<const std::byte> bytes, const Now& now) = 0;
  /// Returns true if the connection's large replies and events need prepare().
  [[nodiscard]] virtual bool converts_replies(const Connection&) const { return false; }
  /// Returns the conversion that must be done before a large reply or event can be encoded, or null if it has been
  /// done. The codec keeps only the latest conversion.
  [[nodiscard]] virtual std::shared_ptr<Conversion> prepare(std::uint32_t /*message_type*/,
                                                            std::span<const std::byte> /*message*/) {
    return nullptr;
  }
  /// Encodes a reply. Ignores a reply that the connection does not wait for.
  [[nodiscard]] virtual Answered send_reply(Connection& connection, const ReplyFrame& reply,
                                            std::span<const std::byte> payload) = 0;
  /// Tells the client about an interruption. After a revocation or a shutdown, the connection closes in any case. After
  /// an expiry, it closes once its requests in flight are answered, unless each request has its own token.
  virtual Answered interrupt(Connection& connection, Interruption why) = 0;

  /// Returns the state of a connection without requests in flight, for restore() in the next executable. Returns
  /// nullopt if the connection must close instead.
  [[nodiscard]] virtual std::optional<std::string> save(const Connection&) const { return ""; }
  /// Returns false if the connection must close, because `saved` cannot be read.
  [[nodiscard]] virtual bool restore(Connection&, std::string_view saved, const Now&) { return saved.empty(); }

  const Traits traits;
};

/// Converts the reason for rejecting a message to the error code sent to the client.
[[nodiscard]] wire::WireError rejection(Admission admission);
/// Returns the error for a reply whose outcome is trapped, incomplete, stuck or rejected.
[[nodiscard]] wire::ErrorBody error_of(const ReplyFrame& reply);
/// Returns the error text sent to clients.
[[nodiscard]] std::string_view rejection_text(wire::WireError error);
/// Returns the text of WireError::rate_limited with the time to wait.
[[nodiscard]] std::string rate_limit_text(std::uint32_t wait_ms);

}  // namespace lockstep
