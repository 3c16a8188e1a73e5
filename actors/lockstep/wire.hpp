// SPDX-License-Identifier: Apache-2.0
#pragma once

/// The structs of the native client protocol, which docs/reference/native-protocol.md specifies. A frame is a 32-byte
/// little-endian header followed by `length` payload bytes.
///
/// Later versions may append fields to Hello, HelloOk and ErrorBody; readers ignore unknown fields. Frames need no
/// padding, because receivers copy payloads to 16-byte aligned memory.

#include <bit>
#include <cstddef>
#include <cstdint>

#include "lockstep/stream_position.hpp"

namespace lockstep::wire {

static_assert(std::endian::native == std::endian::little, "the wire format requires a little-endian host");

/// Selects the layout of a frame's payload (docs/reference/native-protocol.md).
enum class FrameKind : std::uint8_t {
  hello = 1,
  hello_ok = 2,
  request = 3,
  query = 4,
  reply = 5,
  error = 6,
  goodbye = 7,
  subscribe = 8,
  credit = 9,
  unsubscribe = 10,
  stream_item = 11,
  members = 12,
  watch = 13,
};

/// The first 32 bytes of every frame, in little-endian order.
struct FrameHeader {
  std::uint32_t length = 0;  ///< Payload size in bytes.
  FrameKind kind{};
  std::uint8_t flags = 0;  ///< The flag_ constants below.
  /// Lets the node discard cached replies numbered below `request - ack_distance`. A value of 0 acknowledges all
  /// earlier requests. Must be 0 in frames other than requests.
  std::uint16_t ack_distance = 0;
  std::uint64_t request = 0;  ///< Request number, chosen by the client; increasing and unique within a session.
  std::uint32_t message_type = 0;
  std::uint32_t actor_type = 0;
  std::uint64_t key = 0;  ///< In a reply or an error, see capability_seq.
};
static_assert(sizeof(FrameHeader) == 32 && alignof(FrameHeader) == 8);
static_assert(offsetof(FrameHeader, kind) == 4 && offsetof(FrameHeader, flags) == 5);
static_assert(offsetof(FrameHeader, ack_distance) == 6 && offsetof(FrameHeader, request) == 8);
static_assert(offsetof(FrameHeader, message_type) == 16 && offsetof(FrameHeader, actor_type) == 20);
static_assert(offsetof(FrameHeader, key) == 24);

/// Query flag that permits a stale read, which followers can also serve.
inline constexpr std::uint8_t flag_stale = 1U << 0;
/// Flag of a request, query, subscription or watch: the frame's last `key` bytes are the actor's string or UUID key.
inline constexpr std::uint8_t flag_string_key = 1U << 1;
/// Request flag: the payload starts with one byte for the length of an idempotency key, and that key. The request
/// belongs to no session, and its `ack_distance` is 0. Needs capability_idempotency_keys.
inline constexpr std::uint8_t flag_idempotency_key = 1U << 2;
/// Reply flag: the actor refused the request with this message, and nothing changed.
inline constexpr std::uint8_t flag_refused = 1U << 0;

inline constexpr std::uint64_t protocol_magic = 0x50455453'4b434f4c;  ///< The bytes "LOCKSTEP".
inline constexpr std::uint16_t protocol_version = 2;

/// Optional features. A feature is used only if both sides advertise it.
enum Capability : std::uint32_t {
  capability_queries = 1U << 0,
  /// Asks the node to open or resume a session. A client without a session can only send queries or another hello.
  capability_sessions = 1U << 1,
  /// Requests `members` frames, which list the client addresses of a cluster.
  capability_members = 1U << 2,
  /// The client chooses its session's idle time, and may repeat its hello to keep the session alive.
  capability_heartbeats = 1U << 3,
  /// FrameHeader::key of a request's reply or error is the request's sequence number, or 0 if that is unknown.
  capability_seq = 1U << 4,
  /// Messages and errors are JSON, and a frame names its actor by a path.
  capability_json = 1U << 5,
  /// The client knows that WireError::rate_limited says nothing about earlier attempts of the request.
  capability_rate_limits = 1U << 6,
  /// The node serves `watch` frames.
  capability_watches = 1U << 7,
  /// Requests may have flag_idempotency_key.
  capability_idempotency_keys = 1U << 8,
};

/// The client's first frame. To resume a session, pass the id and secret from its HelloOk. To open a new session, set
/// capability_sessions and leave resume_session 0.
///
/// A client authenticates with a token in each hello, or else with its TLS certificate. All hellos of a connection must
/// use the same credential. Only the principal that opened a session can resume it.
struct Hello {
  std::uint64_t magic = wire::protocol_magic;
  std::uint16_t version_min = wire::protocol_version;
  std::uint16_t version_max = wire::protocol_version;
  std::uint32_t capabilities = 0;
  std::uint64_t resume_session = 0;
  std::uint64_t resume_secret = 0;
  std::uint64_t schema_id = 0;    ///< XXH3-64 of the client's binary FlatBuffers schema, or 0 if unknown.
  std::uint32_t token_bytes = 0;  ///< Length of the token, which occupies the last bytes of the frame.
  /// With capability_heartbeats, the idle time after which a new session expires. The node raises it to
  /// min_session_expiry_ms, and lowers it to its own limit.
  std::uint32_t session_expiry_ms = 0;
  /// If not 0, the HelloOk::cluster_tag that the node must have. A client of lockstep 0.3 omits this field.
  std::uint64_t cluster_tag = 0;
};
inline constexpr std::uint32_t min_session_expiry_ms = 300;
static_assert(sizeof(Hello) == 56 && offsetof(Hello, cluster_tag) == 48 && offsetof(Hello, token_bytes) == 40);
static_assert(offsetof(Hello, version_min) == 8 && offsetof(Hello, capabilities) == 12);
static_assert(offsetof(Hello, resume_session) == 16 && offsetof(Hello, schema_id) == 32);

/// The node's reply to a Hello that it accepts.
struct HelloOk {
  std::uint64_t magic = wire::protocol_magic;
  std::uint16_t version = wire::protocol_version;  ///< The negotiated version.
  std::uint16_t release = 0;                       ///< Program::release of the node, capped at 65,535.
  std::uint32_t capabilities = 0;
  std::uint64_t session = 0;         ///< Session id, or 0 for a query-only connection.
  std::uint64_t session_secret = 0;  ///< Required to resume the session.
  std::uint64_t schema_id = 0;       ///< Schema id of the node's application.
  std::uint32_t max_payload_bytes = 0;
  std::uint32_t max_in_flight = 0;  ///< The node stops reading the connection at this many unanswered requests.
  /// Limit on replies that the client has not acknowledged. FrameHeader::ack_distance must be below this value.
  std::uint32_t reply_window = 0;
  std::uint32_t session_expiry_ms = 0;  ///< Idle time after which the session expires.
  std::uint64_t principal = 0;          ///< Id of the authenticated client, or 0 if it is anonymous.
  /// Identifies the cluster, and changes with a restore. It is 0 while a new member does not know it. A node of
  /// lockstep 0.3 omits this field.
  std::uint64_t cluster_tag = 0;
  /// How long the cluster remembers an idempotency key. A node of lockstep 0.4 omits this field and the next.
  std::uint32_t idempotency_window_ms = 0;
  std::uint32_t zero = 0;
};
static_assert(sizeof(HelloOk) == 80 && offsetof(HelloOk, idempotency_window_ms) == 72);
static_assert(offsetof(HelloOk, cluster_tag) == 64 && offsetof(HelloOk, principal) == 56);
static_assert(offsetof(HelloOk, version) == 8 && offsetof(HelloOk, capabilities) == 12);
static_assert(offsetof(HelloOk, session) == 16 && offsetof(HelloOk, schema_id) == 32);
static_assert(offsetof(HelloOk, max_payload_bytes) == 40 && offsetof(HelloOk, max_in_flight) == 44);
static_assert(offsetof(HelloOk, reply_window) == 48 && offsetof(HelloOk, session_expiry_ms) == 52);

/// The start of the payload of a `subscribe` frame.
struct Subscribe {
  StreamPosition position = {};  ///< Used only with StreamStart::position.
  StreamStart start = StreamStart::position;
  /// Initial flow-control credit. The node sends items while the credit is positive. Each event reduces the credit by
  /// the `length` of its frame.
  std::uint32_t credit_bytes = 0;
};
static_assert(sizeof(Subscribe) == 32 && offsetof(Subscribe, start) == 24 && offsetof(Subscribe, credit_bytes) == 28);

/// Starts a live query, which is a subscription to the results of a query. The query's message follows this struct.
struct Watch {
  /// The position of the last item of an earlier watch of the same cluster, or zero. No result is older than this.
  StreamPosition position = {};
  std::uint32_t interval_ms = 0;   ///< The least time between two results. The node clamps it to the next two limits.
  std::uint32_t credit_bytes = 0;  ///< See Subscribe.
};
inline constexpr std::uint32_t min_watch_interval_ms = 20;
inline constexpr std::uint32_t max_watch_interval_ms = 1000;
inline constexpr std::uint32_t max_watch_query_bytes = 1024;
static_assert(sizeof(Watch) == 32 && offsetof(Watch, interval_ms) == 24 && offsetof(Watch, credit_bytes) == 28);

/// Adds to the credit of a subscription. The node ignores a credit or unsubscribe frame with an unknown id.
struct Credit {
  std::uint32_t bytes = 0;
};
static_assert(sizeof(Credit) == 4);

/// The start of the payload of a `stream_item` frame.
struct StreamItem {
  StreamPosition position = {};  ///< The position after this item.
  StreamItemKind kind = StreamItemKind::event;
  std::uint32_t zero = 0;
};
static_assert(sizeof(StreamItem) == 32 && offsetof(StreamItem, kind) == 24);

/// The code in an `error` frame. The C++ clients report it as ClientError::code.
enum class WireError : std::uint32_t {
  malformed = 1,            ///< Invalid frame. Closes the connection.
  version = 2,              ///< No common protocol version. Closes the connection.
  unknown_type = 3,         ///< The actor type is unknown or does not list this message in Accepts.
  too_large = 4,            ///< The payload exceeds max_payload_bytes (in `detail`). Closes the connection.
  verification_failed = 5,  ///< The payload is not a valid message of its type.
  overload = 6,             ///< The node is at a capacity limit. Retry later.
  unsupported = 7,          ///< The node does not support this operation.
  trapped = 8,              ///< The handler failed and was rolled back. `detail` is the TrapKind.
  stopping = 9,             ///< The node is shutting down.
  halted = 10,              ///< The node has stopped applying the log because a handler keeps crashing.
  window = 11,              ///< Not executed: too many unacknowledged replies (see HelloOk::reply_window).
  stale = 12,               ///< Not executed: the client already acknowledged the reply to this request number.
  no_session = 13,          ///< The session is unknown or ended, or the secret is wrong. Closes the connection.
  reply_lost = 14,          ///< The request already ran, but its reply did not fit in the reply cache.
  session_moved = 15,       ///< Another connection resumed the session. Closes this connection.
  not_leader = 16,          ///< Not the leader. `detail` is the leader's id (0 if unknown). Closes the connection.
  incomplete = 17,       ///< The request's handler took effect, but a later handler failed. `detail` is the TrapKind.
  invalid_key = 18,      ///< The key is outside the actor type's Keys.
  unauthenticated = 19,  ///< The token or certificate is missing, unknown or revoked. Closes the connection.
  unknown_stream = 20,   ///< The actor type is unknown or does not list this stream in PublicStreams.
  forbidden = 21,        ///< The actor's Access, or its may_read(), does not admit this client.
  pending = 22,  ///< The request has begun and may still complete: one of its calls is stuck. `detail` is the TrapKind.
  quarantined = 23,    ///< Not executed: this type of request is banned for a time.
  behind = 24,         ///< The member is not keeping up with the cluster. Subscribe on another member.
  wrong_cluster = 25,  ///< The node belongs to another cluster than the client expects. Closes the connection.
  token_expired = 26,  ///< The signed token has expired. Closes the connection. Resume the session with a new token.
  rate_limited = 27,   ///< This attempt exceeds the principal's rate limit. Retry after `detail` milliseconds.
};
inline constexpr std::size_t wire_error_count = 28;

/// Returns true if the error's `detail` is a TrapKind.
[[nodiscard]] constexpr bool reports_trap(WireError error) {
  return error == WireError::trapped || error == WireError::incomplete || error == WireError::pending;
}

/// The start of an error payload. The rest of the frame is a UTF-8 message.
struct ErrorBody {
  WireError code{};
  std::uint32_t detail = 0;
};
static_assert(sizeof(ErrorBody) == 8);

}  // namespace lockstep::wire
