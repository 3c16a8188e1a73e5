// SPDX-License-Identifier: Apache-2.0
#pragma once

/// The client side of the protocol (lockstep/wire.hpp) as a state machine without I/O or a clock. Link, the load
/// generator and the simulator all drive it. Not thread-safe.
///
///                  on_connected()                hello_ok          prepare_request()
///     disconnected ─────────────▶ handshaking ─────────────▶ ready ────────────────▶ opening_session
///                                              resend pending      ◀─── hello_ok ───
///
/// A lost connection or a retryable error returns to `disconnected`. The next handshake resumes the session and resends
/// pending requests with their original numbers, and the node deduplicates them. Other errors lead to `failed`.
///
/// A driver connects as next_attempt() directs, writes output(), reads into input_space(), and calls next_response()
/// until it returns nothing. It closes its connection when is_connected() becomes false. A driver that uses no timeouts
/// may pass a constant time.

#include <algorithm>
#include <cstddef>
#include <cstdint>
#include <optional>
#include <span>
#include <string>
#include <string_view>
#include <utility>
#include <vector>

#include "clients/cpp/frame_reader.hpp"
#include "clients/cpp/leader_search.hpp"
#include "clients/cpp/pending_requests.hpp"
#include "lockstep/client_types.hpp"
#include "lockstep/wire.hpp"

namespace lockstep::client {

/// The outcome of a request or query, or an item of a subscription. The views are valid until the next input_space() or
/// on_connected() call.
struct Response {
  enum class Kind : std::uint8_t {
    reply,
    error,
    expired,      ///< The session expired. The request may or may not have executed.
    too_large,    ///< The message exceeds the node's payload limit and was not sent.
    stream_item,  ///< `request` is the id of the subscription.
  };
  Kind kind = Kind::reply;
  bool was_pending = true;  ///< False if the request had already completed or was abandoned.
  std::uint64_t request = 0;
  std::uint32_t message_type = 0;
  std::span<const std::byte> payload = {};  ///< May be unaligned.
  wire::ErrorBody error = {};
  std::string_view text = {};  ///< Error message.
  bool spans_upgrade = false;  ///< The request was first sent before the node was upgraded to another release.

  /// Converts an `error`, `expired` or `too_large` response to a ClientError.
  [[nodiscard]] ClientError to_error() const;
};

[[nodiscard]] ClientError make_error(ClientError::Kind kind, std::string message);

class Session {
 public:
  enum class State : std::uint8_t { disconnected, handshaking, ready, opening_session, failed };

  explicit Session(const SearchOptions& options = {}, std::uint16_t min_release = 0)
      : search_(options), min_release_(min_release) {}

  /// Sets the token that each handshake presents.
  void set_token(const std::string& token) { token_ = token; }

  // Sending requests and receiving responses.

  /// Asks the node for a session if there is none, and restarts the idle timer. Queries need no session.
  void prepare_request(Instant now);
  /// Returns true if the session handshake is done and the in-flight limit is not reached. A node that has halted after
  /// repeated handler crashes completes the handshake without granting a session. Requests are allowed even then, so
  /// that the caller receives the node's `halted` error.
  [[nodiscard]] bool can_request() const { return has_room_for(pending_.next_number()); }
  /// Queues a request or query and returns its number. Queued messages move to output() in order. A request stays
  /// queued until the session is open and the request is within reply_window of the oldest unanswered request.
  std::uint64_t send(const wire::FrameHeader& header, std::span<const std::byte> payload);
  /// Returns true if request `number` cannot be sent yet, because it waits for a session or for earlier replies.
  [[nodiscard]] bool is_held(std::uint64_t number) const {
    return !has_room_for(number) && pending_.is_request(number);
  }
  /// Returns true if message `number` may have reached a node.
  [[nodiscard]] bool was_sent(std::uint64_t number) const { return number < first_unsent_; }
  void abandon(std::uint64_t request);
  /// Queues a frame that is not resent after a reconnect. The state must be `ready`.
  void send_once(const wire::FrameHeader& header, std::span<const std::byte> payload) {
    append_frame(output_, header, payload);
  }
  /// Processes input up to the next response.
  [[nodiscard]] std::optional<Response> next_response();
  /// Returns true if the session has been unused for half its expiry time. The caller should then close() it, because
  /// it could expire during the next request and leave the outcome unknown.
  [[nodiscard]] bool is_idle(Instant now) const;
  /// Queues a frame that closes the session and clears the session ID. The caller then writes output() and disconnects.
  void close();

  // Connecting and failing over.

  /// Returns the next connection to try, or nothing if the caller should give up.
  [[nodiscard]] std::optional<ConnectAttempt> next_attempt(Instant now, Instant deadline);
  void on_connected();
  /// Reports a lost connection or a failed attempt.
  void on_disconnected(std::string reason);
  /// Returns the time at which to call fail_over() if the node still has not replied.
  [[nodiscard]] Instant silence_deadline() const { return search_.silence_deadline(silent_since_); }
  /// Disconnects and selects the next node.
  void fail_over(std::string reason);
  /// Disconnects from a node that is reachable but rejects the client, and selects the next node. Unlike fail_over(),
  /// this delays the next attempt once every node has rejected the client.
  void leave_node(std::string reason);
  /// Asks each node for the addresses of the members. take_members() returns each answer once.
  void discover_members() { discovers_ = true; }
  [[nodiscard]] std::string take_members() { return std::exchange(members_, {}); }
  void set_nodes(std::size_t nodes) { search_.set_nodes(nodes); }

  // Buffers for the caller's socket reads and writes.

  [[nodiscard]] std::string_view output() const { return std::string_view(output_).substr(written_); }
  void on_written(std::size_t bytes, Instant now);
  [[nodiscard]] std::span<std::byte> input_space() { return reader_.space(); }
  void on_read(std::size_t bytes, Instant now);

  [[nodiscard]] State state() const { return state_; }
  [[nodiscard]] bool is_connected() const { return state_ != State::disconnected && state_ != State::failed; }
  [[nodiscard]] bool is_established() const { return state_ == State::ready || state_ == State::opening_session; }
  /// Returns the cause of the latest disconnect or failure.
  [[nodiscard]] const ClientError& error() const { return error_; }
  /// Returns the session ID, or 0 if there is no session.
  [[nodiscard]] std::uint64_t id() const { return id_; }
  /// Returns the latest handshake reply.
  [[nodiscard]] const wire::HelloOk& node() const { return node_; }
  [[nodiscard]] const PendingRequests& pending() const { return pending_; }

 private:
  [[nodiscard]] bool has_room_for(std::uint64_t request) const {
    return (id_ != 0 || (state_ == State::ready && session_requested_)) &&
           request - pending_.oldest_request() < std::max(node_.reply_window, 1U);
  }
  void transmit();
  void drop(std::uint64_t request, Response::Kind why);
  void send_hello(State next);
  void on_control_frame(const Frame& frame);
  void on_hello_ok(std::span<const std::byte> payload);
  void on_connection_error(ClientError cause);
  void end_connection(State next, ClientError cause);

  State state_ = State::disconnected;
  LeaderSearch search_;
  std::uint16_t min_release_;
  std::string token_;
  PendingRequests pending_;
  std::uint64_t first_unsent_ = 1;
  /// Requests that the client itself failed, because they are too large or their session expired. next_response() has
  /// yet to report them.
  std::vector<Response> dropped_;
  bool discovers_ = false;
  std::string members_;
  wire::HelloOk node_;
  std::uint64_t id_ = 0;
  /// Number of the first request sent since the node was last upgraded, which shows as a changed schema id. If the node
  /// rejects an earlier request, the outcome is unknown, because the previous release may have executed it.
  std::uint64_t first_request_of_release_ = 0;
  bool needs_session_ = false;
  Instant last_request_at_;
  ClientError error_;

  // State of the current connection.
  FrameReader reader_;
  std::string output_;
  std::size_t written_ = 0;  ///< Bytes of output_ already sent.
  bool session_requested_ = false;
  bool awaiting_reply_ = false;  ///< True if a frame has been sent and a reply is expected.
  bool has_abandoned_ = false;   ///< True if a request was abandoned since the node last sent data.
  Instant silent_since_;
};

}  // namespace lockstep::client
