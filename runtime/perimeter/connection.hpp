// SPDX-License-Identifier: Apache-2.0
#pragma once

/// A Connection has one client's ids, protocol and life cycle. Each other subject is a member with its own class.
///
/// ConnectionTable looks up connections by network id or RouteId without hashing. The low bits of a RouteId index an
/// array with at least twice as many entries as the connection limit. A new RouteId skips the occupied entries.
///
/// Client I/O thread only.

#include <cstddef>
#include <cstdint>
#include <memory>
#include <span>
#include <utility>
#include <vector>

#include "lockstep/detail/assert.hpp"
#include "runtime/authentication/client_identity.hpp"
#include "runtime/core/frames.hpp"
#include "runtime/core/postponed_queries.hpp"
#include "runtime/io/network.hpp"
#include "runtime/perimeter/codec_state.hpp"
#include "runtime/perimeter/connection_input.hpp"
#include "runtime/perimeter/connection_parts.hpp"
#include "runtime/perimeter/requests_in_flight.hpp"

namespace lockstep {

class Codec;

/// The life cycle of a connection. ConnectionCloser makes every transition.
///
///     open ──▶ awaiting_replies ──▶ flushing ──▶ closed        Any stage can skip those that follow it.
///       └────▶ lingering ─────────────────────────▲
enum class ConnectionStage : std::uint8_t {
  open,
  awaiting_replies,  ///< Waits for the replies to the requests in flight.
  flushing,          ///< Waits until its output is sent, or until its deadline.
  lingering,         ///< Discards input until the client closes, or until its deadline.
  closed,            ///< Waits for the network to confirm the close.
};

class Connection {
 public:
  /// Creates a free entry of a ConnectionTable.
  Connection() = default;
  Connection(io::ConnectionId id, RouteId route, std::uint32_t slot) : id_(id), route_(route), slot_(slot) {}

  /// Returns the id in the network layer.
  [[nodiscard]] io::ConnectionId id() const { return id_; }
  /// Returns the id by which a reply finds this connection.
  [[nodiscard]] RouteId route() const { return route_; }
  /// Returns the place in the ConnectionTable.
  [[nodiscard]] std::uint32_t slot() const { return slot_; }
  [[nodiscard]] bool is_free() const { return id_ == io::ConnectionId::none; }
  /// Says whether replies must have their sequence number. That changes the route, so no frame may have used it.
  void set_wants_seq(bool wants_seq) { route_ = with_seq(route_, wants_seq); }

  // The protocol.

  /// Starts a protocol, and destroys the state of the previous one. `framing` may be null.
  void set_protocol(Codec& codec, std::unique_ptr<Framing> framing = nullptr) {
    codec_ = &codec;
    framing_ = framing.get();
    state_ = std::move(framing);
  }
  [[nodiscard]] Codec& codec() const { return *codec_; }
  /// Returns null, or the same object as state().
  [[nodiscard]] Framing* framing() const { return framing_; }
  /// Returns null until the codec sets a state, which it does on the first input if it needs one.
  [[nodiscard]] CodecState* state() const { return state_.get(); }
  void set_state(std::unique_ptr<CodecState> state) { state_ = std::move(state); }
  /// Sets the reason that the client gets when the connection closes, if its framing can carry one.
  void set_close_code(CloseCode code) const {
    if (framing_ != nullptr) framing_->set_close_code(code);
  }

  // The life cycle.

  [[nodiscard]] ConnectionStage stage() const { return stage_; }
  /// Returns false once the connection is going to close. That is so in each stage but `open`, and during a shutdown.
  [[nodiscard]] bool takes_input() const { return wait.reason() != Wait::close; }
  /// Returns true if the connection waits for no more replies: it is flushing, lingering or closed.
  [[nodiscard]] bool is_closing() const { return stage_ >= ConnectionStage::flushing; }
  [[nodiscard]] bool is_closed() const { return stage_ == ConnectionStage::closed; }
  /// Returns true if the socket has closed. The client's last input may still wait for its turn.
  [[nodiscard]] bool is_disconnected() const { return is_disconnected_; }

  // Questions about several parts.

  [[nodiscard]] bool has_unfinished_request() const { return state_ != nullptr && state_->is_unfinished(); }
  /// Returns true if more output, a subscription, a query, a command or the close waits for a send to complete.
  [[nodiscard]] bool has_work_after_send() const {
    return output.awaits_flush() || !subscriptions.empty() || postponed.count() != 0 || input.awaits_output() ||
           is_closing();
  }
  /// Returns true if `input_bytes` of received commands should wait until the client has read more replies. The node
  /// keeps receiving meanwhile, because many clients send a whole pipeline before they read. Once the waiting commands
  /// are larger than the unsent replies, waiting no longer saves memory, so the commands run.
  [[nodiscard]] bool should_await_output(std::size_t input_bytes) const {
    const std::size_t unsent_bytes = output.unsent_bytes();
    return unsent_bytes > ConnectionOutput::comfortable_bytes && unsent_bytes > input_bytes + input.backlog_bytes();
  }

  // The parts, in the order of a request. Each keeps its own fields private.

  ClientIdentity identity;
  InputWait wait;
  ConnectionInput input;
  FrameTimeout timeout;
  UselessInput useless;
  NativeSession session;
  ConnectionRate rate;
  ConnectionUsage usage;
  RequestsInFlight requests;
  PostponedQueries postponed;  ///< They count as in flight.
  ConnectionSubscriptions subscriptions;
  ConnectionConversions conversions;
  ConnectionOutput output;

 private:
  friend class ConnectionCloser;

  void advance_to(ConnectionStage next) {
    const bool may_advance = next == ConnectionStage::lingering ? stage_ == ConnectionStage::open : next > stage_;
    LOCKSTEP_ASSERT(may_advance, "a connection must not return to an earlier stage, or linger unless it is open");
    LOCKSTEP_ASSERT(!takes_input(), "only an open connection may have its input processed");
    stage_ = next;
  }

  io::ConnectionId id_ = io::ConnectionId::none;
  RouteId route_ = RouteId::none;
  std::uint32_t slot_ = 0;
  ConnectionStage stage_ = ConnectionStage::open;
  bool is_disconnected_ = false;
  Codec* codec_ = nullptr;
  std::unique_ptr<CodecState> state_;
  Framing* framing_ = nullptr;
  std::int64_t close_deadline_ns_ = 0;  // Monotonic time at which a closing connection stops waiting.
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
  [[nodiscard]] Connection& of(const ClientIdentity& client) { return connections_[client.origin().slot]; }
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

}  // namespace lockstep
