// SPDX-License-Identifier: Apache-2.0
#pragma once

/// Types shared by the client protocol codecs (native, RESP and HTTP). A codec decodes requests and encodes replies,
/// but performs no I/O. Each client I/O thread has one codec per protocol and calls it without virtual dispatch.

#include <algorithm>
#include <cstddef>
#include <cstdint>
#include <string_view>

#include "base/metrics.hpp"
#include "lockstep/trap.hpp"
#include "lockstep/wire.hpp"
#include "runtime/perimeter/intake.hpp"

namespace lockstep {

struct Consumed {
  enum class Then : std::uint8_t {
    more,           ///< More input is needed.
    wait_capacity,  ///< Retry the remaining bytes when the sequencer or executor has capacity.
    wait_replies,   ///< Retry the remaining bytes after in-flight requests complete.
    wait_output,    ///< Retry the remaining bytes after the client has read some replies.
    drain,          ///< Complete in-flight requests, then close.
    close,          ///< Flush the output, then close.
    /// Like close, but first discard input for a while. Closing with unread input sends a TCP reset, which can make the
    /// client lose the response.
    linger,
  };
  std::size_t bytes = 0;
  Then then = Then::more;
};

inline constexpr std::string_view disk_full_text = "the node's disk is full, and an operator must free space";

struct CodecLimits {
  std::uint32_t max_in_flight = 4096;  ///< Reading from a connection pauses at this many outstanding requests.
  std::uint32_t reply_window = 1024;   ///< Number of recent requests that a client may retry.
  std::uint32_t session_expiry_ms = 60'000;

  /// Returns the limit on in-flight requests per native-protocol connection. It never exceeds the number of replies
  /// cached per session (`reply_window`), so every in-flight request can be retried.
  [[nodiscard]] std::uint32_t native_in_flight() const { return std::min(max_in_flight, reply_window); }
};

/// Client traffic counters. Written by the client I/O thread; readable from any thread.
struct PerimeterMetrics {
  Counter connections;  ///< Connections currently open.
  Counter connections_total;
  Counter connections_rejected_total;  ///< Closed because of max_connections.
  Counter memory_bytes;                ///< Size of the buffers of all connections.
  Counter cut_off_total;               ///< Clients disconnected for not reading replies or holding too much memory.
  Counter overdue_total;               ///< Clients disconnected by the frame or handshake timeout.
  Counter received_bytes_total;
  Counter sent_bytes_total;
  Counter requests_total;
  Counter queries_total;
  Counter session_records_total;  ///< Session open, resume and close records submitted.
  Counter replies_total;
  Counter subscriptions;
  Counter stream_events_total;
  Counter stream_gaps_total;
  Counter outstanding_total;                     ///< Requests still in flight at the shutdown deadline.
  Counter orphans_total;                         ///< Replies dropped because the connection had closed.
  Counter holds_total;                           ///< Times a connection was paused by backpressure.
  Counter errors_total[wire::wire_error_count];  ///< Error counts, indexed by WireError.
  LatencyHistogram request_latency;
};

/// Converts the reason for rejecting a message to the error code sent to the client.
[[nodiscard]] wire::WireError rejection(Admission admission);
/// Returns the error text sent to clients.
[[nodiscard]] std::string_view rejection_text(wire::WireError error);

}  // namespace lockstep
