// SPDX-License-Identifier: Apache-2.0
#pragma once

/// Connection holds one client's session, buffers and protocol state. An idle connection holds no buffers.
///
/// ConnectionTable looks up connections by network id or RouteId without hashing. The low bits of a RouteId index an
/// array with at least twice as many entries as the connection limit. A new RouteId skips the occupied entries.
///
/// Client I/O thread only.

#include <algorithm>
#include <array>
#include <cstddef>
#include <cstdint>
#include <list>
#include <memory>
#include <span>
#include <string>
#include <utility>
#include <vector>

#include "base/descriptor.hpp"
#include "base/metrics.hpp"
#include "lockstep/address.hpp"
#include "lockstep/detail/assert.hpp"
#include "runtime/core/postponed_queries.hpp"
#include "runtime/core/principals.hpp"
#include "runtime/io/network.hpp"
#include "runtime/perimeter/conversion.hpp"
#include "runtime/perimeter/keyed_requests.hpp"
#include "runtime/perimeter/turn_queue.hpp"

namespace lockstep {

/// Measures the latency of one connection's requests without storing a time for each request. Requests that arrive
/// together share one timestamp, and each reply is assumed to answer the oldest request. If all timestamps are in use,
/// new requests are averaged into the newest one. Client I/O thread only.
class RequestTimer {
 public:
  /// Records when input arrived. Latency is measured from this time, even if a pause delays submitting the requests.
  void receive(std::int64_t now_ns) { received_ns_ = now_ns; }

  void start(std::uint32_t requests) {
    if (requests == 0) return;
    if (end_ - begin_ < capacity) groups_[end_++ % capacity] = {received_ns_, 0};
    Group& newest = groups_[(end_ - 1) % capacity];
    newest.requests += requests;
    if (newest.arrival_ns != received_ns_)
      newest.arrival_ns += (received_ns_ - newest.arrival_ns) / newest.requests * requests;
  }

  void finish(std::uint32_t requests, std::int64_t now_ns, LatencyHistogram& latency) {
    while (requests != 0 && begin_ != end_) {
      Group& oldest = groups_[begin_ % capacity];
      const std::uint32_t finished = std::min(requests, oldest.requests);
      latency.add(now_ns - oldest.arrival_ns, finished);
      requests -= finished;
      oldest.requests -= finished;
      if (oldest.requests == 0) ++begin_;
    }
  }

 private:
  struct Group {
    std::int64_t arrival_ns;
    std::uint32_t requests;
  };
  static constexpr std::uint32_t capacity = 8;

  std::int64_t received_ns_ = 0;
  std::uint32_t begin_ = 0;
  std::uint32_t end_ = 0;
  std::array<Group, capacity> groups_{};
};

class Codec;
class Outbox;
struct Connection;
struct RateUsage;

/// The state that a codec keeps for one connection.
class CodecState {
 public:
  virtual ~CodecState() = default;
  /// Returns the memory that counts against the clients' limit.
  [[nodiscard]] virtual std::size_t memory_bytes() const = 0;
  /// Frees the memory that is not in use.
  virtual void shrink() {}
  /// Returns true if the state holds a partial request, which the client must finish within the frame timeout.
  [[nodiscard]] virtual bool is_unfinished() const { return false; }
};

/// Why the node closes a connection. The values are the close codes of WebSocket (RFC 6455, section 7.4).
enum class CloseCode : std::uint16_t {
  going_away = 1001,
  protocol_error = 1002,
  unsupported_data = 1003,
  policy_violation = 1008,
  too_large = 1009,
  try_again = 1013,
};

/// A layer between a connection's socket and its codec, such as WebSocket. The codec appends to Connection::output as
/// usual. The functions that take `output` frame those bytes in place.
class Framing : public CodecState {
 public:
  struct Decoded {
    std::span<const std::byte> bytes;  ///< For the codec. Valid until the thread's next decode().
    bool is_last = false;              ///< The client has closed the connection, or has broken the framing.
    bool needs_answer = false;         ///< The caller must call answer().
  };
  [[nodiscard]] virtual Decoded decode(std::span<const std::byte> bytes) = 0;
  /// Appends the responses to the client's control frames.
  virtual void answer(std::string& output) = 0;
  /// Sets the code of the last frame, unless it has one.
  virtual void set_close_code(CloseCode code) = 0;
  /// Appends the last frame. Later output is discarded.
  virtual void close(std::string& output) = 0;
  /// Makes `output` ready to send. The caller must then empty it.
  virtual void finish(std::string& output) = 0;
};

/// Why a connection's input is not being read.
enum class Hold : std::uint8_t {
  none,
  turn,        ///< Other connections have their turns first.
  rate,        ///< The client keeps exceeding its rate limit.
  capacity,    ///< The node's request or query queue is full.
  replies,     ///< The connection has reached its limit of in-flight requests.
  token,       ///< Another thread verifies the client's signed token.
  conversion,  ///< Another thread converts the client's next request.
  handover,    ///< The node is upgrading, and the new executable will process the input.
  ignored,     ///< The connection is going to close, and its input is never read again.
};

/// The life cycle of a connection. Connection::advance_to() makes every transition.
///
///     open ──▶ awaiting_replies ──▶ flushing ──▶ closed        Any stage can skip those that follow it.
///       └────▶ lingering ─────────────────────────▲
enum class ConnectionStage : std::uint8_t {
  open,
  awaiting_replies,  ///< Waits for the replies to the requests in flight.
  flushing,          ///< Waits until its output is sent, or until close_deadline_ns.
  lingering,         ///< Discards input until the client closes, or until close_deadline_ns.
  closed,            ///< Waits for the network to confirm the close.
};

enum class TlsState : std::uint8_t { off, handshaking, established };

/// A connection's entry in a DeadlineList.
struct DeadlineLink {
  std::int64_t at_ns = 0;  ///< Monotonic deadline, or 0 if the connection is not in the list.
  Connection* previous = nullptr;
  Connection* next = nullptr;
};

/// Bytes from a socket that wait for the connection's turn. Each is copied once, however many arrive.
class UnreadBytes {
 public:
  /// Draws its buffers from `pool`, and returns them there.
  void append(std::span<const std::byte> bytes, Outbox& pool);
  /// Returns the first bytes, and at least one.
  [[nodiscard]] std::span<const std::byte> front() const {
    return std::as_bytes(std::span(buffers_.front())).subspan(taken_bytes_);
  }
  /// Removes and returns up to `max_bytes` of front(). They are valid until the next call of any other function.
  [[nodiscard]] std::span<const std::byte> take(std::size_t max_bytes);
  /// Call after each take(), once its bytes have been used.
  void release_taken(Outbox& pool);
  void clear(Outbox& pool);

  [[nodiscard]] std::size_t size() const { return size_; }
  [[nodiscard]] std::size_t memory_bytes() const { return memory_bytes_; }

 private:
  std::vector<std::string> buffers_;
  std::size_t taken_bytes_ = 0;  ///< Of the first buffer.
  std::size_t size_ = 0;
  std::size_t memory_bytes_ = 0;
};

/// Identifies those connections that count as one client: a principal, or else an anonymous client's address.
using ClientKey = std::pair<Principal, std::uint64_t>;

/// What a connection uses of the resources that all clients share. Maintained by ClientShares.
struct ConnectionUsage {
  std::uint64_t serial = 0;  ///< Higher for a newer connection.
  std::uint64_t source = 0;  ///< Hash of the address_group() of the client's IP address.
  std::uint64_t uses = 0;    ///< Number of socket reads that completed at least one frame.
  std::int64_t last_use_ns = 0;
  std::size_t memory_bytes = 0;
  std::uint32_t window = 0;  ///< Requests that the connection may have in flight even if the node is busy.
  std::uint32_t burst = 0;   ///< Requests that the connection may have in flight if the node is idle.
};

struct Connection {
  // Identity and protocol.
  io::ConnectionId id = io::ConnectionId::none;  ///< Id in the network layer, or `none` if this slot is free.
  RouteId route = RouteId::none;
  Codec* codec = nullptr;
  std::unique_ptr<CodecState> state;  ///< Created by the codec on the first input, if it needs one.
  Framing* framing = nullptr;         ///< Null, or the same object as `state`.

  // Life cycle. In each stage but `open`, `hold` is Hold::ignored.
  std::int64_t close_deadline_ns = 0;  ///< Monotonic time at which a closing connection stops waiting to flush.
  ConnectionStage stage = ConnectionStage::open;
  Hold hold = Hold::none;
  bool is_disconnected = false;  ///< The socket has closed, and the client's last input waits for its turn.

  // The native protocol's handshake and session.
  bool is_on_http_port = false;         ///< The connection has switched from HTTP to the native protocol.
  bool has_unknown_host = false;        ///< The Host of that request is not allowed for an anonymous client.
  bool handshake_done = false;          ///< The client has sent its hello frame.
  bool opening = false;                 ///< Waiting for the record that opens or resumes the session to execute.
  std::uint32_t capabilities = 0;       ///< Feature flags agreed in the handshake.
  std::uint32_t session_expiry_ms = 0;  ///< What the client chose, or 0.
  std::uint64_t session = 0;            ///< Id of the client's resumable session, or 0 if it has none.
  std::uint64_t secret = 0;             ///< Token that the client must present to resume its session.

  // Requests and their limits. The codec raises `in_flight`, and the perimeter lowers it.
  std::uint32_t in_flight = 0;      ///< Unanswered requests, queries, and session opens or closes.
  std::uint32_t allowance = 0;      ///< The current limit on `in_flight`.
  std::uint32_t subscriptions = 0;  ///< Subscriptions and live queries, which `in_flight` does not count.
  PostponedQueries postponed;       ///< They count as in flight.
  KeyedRequests keyed;              ///< They count as in flight.
  ConnectionUsage usage;
  std::shared_ptr<RateUsage> rate;  ///< Maintained by RateLimiter.
  RequestTimer timer;

  // Frames from the executors that wait for their conversion, or behind a reply that does. Maintained by Perimeter.
  std::list<std::vector<std::byte>> parked_replies;
  std::size_t parked_bytes = 0;
  TurnLink<Connection> parked_turn;

  // Output, maintained by Outbox. The bytes of `outgoing` precede those of `output`.
  std::string output;          ///< Bytes queued for the next send.
  std::string outgoing;        ///< Bytes being sent.
  std::size_t sent_bytes = 0;  ///< Bytes at the start of `outgoing` that have been sent.
  DeadlineLink send_deadline;  ///< Deadline for completing the send in flight.
  bool sending = false;        ///< A send is in flight; `outgoing` must not change.
  bool dirty = false;          ///< Queued for the next Outbox::flush().

  // Input and its pauses, maintained by Perimeter. Bytes pass from `unread` through TLS and the framing to `input`.
  // Both are empty if the codec has consumed all received bytes.
  bool is_paused = false;          ///< The network does not read the socket.
  bool must_retry = false;         ///< The codec has left a complete request in `input`.
  bool has_last_input = false;     ///< The framing has reported Decoded::is_last.
  bool has_filled_turn = false;    ///< The latest turn had all the input that it could take, so more is likely.
  bool has_fault = false;          ///< A codec has rejected input for a fault of the client.
  bool awaits_output = false;      ///< `input` holds commands that wait until the client reads its replies.
  bool is_overdue = false;         ///< The frame timeout has expired.
  std::string input;               ///< A partial frame, or input buffered while paused.
  std::size_t decoded_bytes = 0;   ///< Bytes at the start of `input` that the codec has consumed.
  std::size_t withheld_bytes = 0;  ///< Bytes at the end of `input` that the codec gets in later turns.
  UnreadBytes unread;
  std::shared_ptr<Conversion> conversion;  ///< Of a large request in `input`. Created by the codec.
  TurnLink<Connection> turn;
  std::int64_t limited_until_ns = 0;  ///< If not 0, RateLimiter wants a pause until this monotonic time.
  std::int64_t useless_bytes = 0;     ///< Input without a result, since the next field's monotonic time.
  std::int64_t useless_since_ns = 0;
  DeadlineLink frame_deadline;  ///< Deadline for receiving the rest of a frame or handshake.
  /// If nonzero, the next request may have been waiting in the node or its kernel since this cluster time.
  std::int64_t waiting_since_ns = 0;
  std::int64_t paused_at_ns = 0;   ///< Monotonic time at which the latest pause began.
  std::int64_t resumed_at_ns = 0;  ///< Monotonic time at which it ended.
  std::int64_t paused_ns = 0;      ///< Total length of the pauses since the frame timeout began.

  // Authentication, maintained by Authenticator.
  Principal principal = anonymous;
  bool authenticated = false;  ///< The client may send requests, possibly as `anonymous`.
  TlsState tls = TlsState::off;
  std::int64_t token_expiry_ns = 0;  ///< Unix time at which the client's signed token expires, or 0 if it has none.
  /// The Credential::id that authenticated the client, the KeyFingerprint of its signed token, or empty.
  std::string credential;
  std::string certificate;  ///< The Credential::id of the client's certificate, or empty.
  /// The last accepted token. If the client presents it again, it need not be hashed and looked up.
  std::string token;

  /// Above this amount of unsent output, a client's further commands and queries wait.
  static constexpr std::size_t min_output_bytes = 256U << 10U;

  void advance_to(ConnectionStage next) {
    const bool may_advance = next == ConnectionStage::lingering ? stage == ConnectionStage::open : next > stage;
    LOCKSTEP_ASSERT(may_advance, "a connection must not return to an earlier stage, or linger unless it is open");
    LOCKSTEP_ASSERT(hold == Hold::ignored, "only an open connection may have its input processed");
    stage = next;
  }
  /// Sets the reason that the client gets when the connection closes, if its framing can carry one.
  void set_close_code(CloseCode code) const {
    if (framing != nullptr) framing->set_close_code(code);
  }
  /// Returns true if the connection waits for no more replies: it is flushing, lingering or closed.
  [[nodiscard]] bool is_closing() const { return stage >= ConnectionStage::flushing; }
  [[nodiscard]] bool is_closed() const { return stage == ConnectionStage::closed; }
  [[nodiscard]] bool is_free() const { return id == io::ConnectionId::none; }

  [[nodiscard]] ClientKey client() const {
    return authenticated && principal != anonymous ? ClientKey(principal, 0) : ClientKey(anonymous, usage.source);
  }
  /// Returns true for a principal of the credentials file, which may use the reserve of each shared resource.
  [[nodiscard]] bool is_reserved() const { return authenticated && has_reserve(principal); }

  /// Returns the number of received bytes that the codec has not seen.
  [[nodiscard]] std::size_t backlog_bytes() const { return withheld_bytes + unread.size(); }
  [[nodiscard]] bool awaits_conversion() const { return conversion != nullptr && !conversion->is_done; }
  [[nodiscard]] bool has_unfinished_request() const { return state != nullptr && state->is_unfinished(); }
  [[nodiscard]] bool has_partial_input() const { return !input.empty() || has_unfinished_request(); }
  [[nodiscard]] std::span<const std::byte> pending_input() const {
    return std::as_bytes(std::span(input)).subspan(decoded_bytes);
  }
  void drop_decoded_input() {
    input.erase(0, decoded_bytes);
    decoded_bytes = 0;
  }

  /// Returns true if more output, a subscription, a query, a command or the close waits for a send to complete.
  [[nodiscard]] bool has_work_after_send() const {
    return dirty || subscriptions != 0 || postponed.count() != 0 || awaits_output || is_closing();
  }
  [[nodiscard]] std::size_t unsent_bytes() const { return outgoing.size() - sent_bytes + output.size(); }
  /// Returns true if the node should postpone `input_bytes` of received commands until the client has read more
  /// replies. The node keeps receiving meanwhile, because many clients send a whole pipeline before they read. Once the
  /// postponed commands are larger than the unsent replies, postponing no longer saves memory, so the commands run.
  [[nodiscard]] bool should_await_output(std::size_t input_bytes) const {
    return unsent_bytes() > min_output_bytes && unsent_bytes() > input_bytes + backlog_bytes();
  }
};

class ConnectionTable {
 public:
  /// Creates an empty table. Its RouteIds count up from `base`; see base_route().
  ConnectionTable(std::uint32_t max_connections, RouteId base);

  /// Adds a connection and assigns its RouteId. Returns nullptr at the connection limit.
  [[nodiscard]] Connection* open(io::ConnectionId id, bool wants_seq);
  /// Returns nullptr if the connection is unknown.
  [[nodiscard]] Connection* find(io::ConnectionId id);
  [[nodiscard]] Connection* find(RouteId route);
  void release(Connection& connection);

  [[nodiscard]] std::uint32_t count() const { return count_; }
  [[nodiscard]] std::span<Connection> all() { return {connections_.get(), used_}; }

 private:
  [[nodiscard]] static std::uint32_t network_slot(io::ConnectionId id) { return static_cast<std::uint32_t>(id); }

  std::uint32_t max_connections_;
  RouteId base_;
  std::uint32_t counter_;
  std::uint32_t count_ = 0;
  std::uint32_t used_ = 0;                     ///< High-water mark of used slots.
  std::unique_ptr<Connection[]> connections_;  ///< Never reallocated, because in-flight sends point into it.
  std::vector<Connection*> free_;
  std::vector<Connection*> by_network_slot_;
  std::vector<Connection*> by_counter_;
};

/// Intrusive list of the connections that wait for one kind of event. All have the same timeout, so appending keeps the
/// list sorted by deadline. Remove a connection before releasing it. Client I/O thread only.
template <DeadlineLink Connection::* link>
class DeadlineList {
 public:
  explicit DeadlineList(std::int64_t allowed_ns) : allowed_ns_(allowed_ns) {}

  /// Starts or restarts the connection's timeout.
  void start(Connection& connection, std::int64_t now_ns) {
    stop(connection);
    connection.*link = {now_ns + allowed_ns_, last_, nullptr};
    next_of(last_) = &connection;
    last_ = &connection;
  }
  void stop(Connection& connection) {
    DeadlineLink& own = connection.*link;
    if (own.at_ns == 0) return;
    next_of(own.previous) = own.next;
    previous_of(own.next) = own.previous;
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
  Connection*& next_of(Connection* entry) { return entry != nullptr ? (entry->*link).next : first_; }
  Connection*& previous_of(Connection* entry) { return entry != nullptr ? (entry->*link).previous : last_; }

  std::int64_t allowed_ns_;
  Connection* first_ = nullptr;
  Connection* last_ = nullptr;
};

// The client sockets that a node hands over to the new executable during an upgrade. Connections stay open if their
// clients cannot always retry: those of protocols without sessions, and those before their first handshake.
// Other clients reconnect and resume their sessions. A TLS connection is closed after its last reply,
// because OpenSSL cannot export its state.

/// A connection that stays open across an upgrade. Every command that was decoded from it has been answered.
struct KeptConnection {
  Descriptor socket;
  std::string input;                ///< Bytes that were received but not yet decoded.
  std::string protocol;             ///< Codec::Traits::name.
  std::string state;                ///< From Codec::save().
  std::string credential;           ///< See Connection::credential.
  Principal principal = anonymous;  ///< Used only with a signed token.
  std::int64_t token_expiry_ns = 0;
};

struct ClientSockets {
  std::vector<Descriptor> listeners;  ///< In the order of the Perimeter::listen() calls.
  std::vector<KeptConnection> connections;
};

}  // namespace lockstep
