// SPDX-License-Identifier: Apache-2.0
#pragma once

/// Lets all members stand behind one address. It wraps a client I/O thread's Network, below TLS, and decides where each
/// new TCP connection is served.
///
///     client ──▶ follower ──[ForwardingHeader, then the client's bytes]──▶ leader's native port
///
/// A follower copies bytes and never reads them. The leader therefore authenticates the client itself, and applies its
/// limits, sessions and idempotency keys as for a direct connection.
///
/// * The bytes of one connection reach at most one member, so forwarding never repeats a request.
/// * A connection waits while no leader accepts it. Once there has been none for Options::max_wait_ns, this member
///   serves it, and tells the client why.
/// * A forwarded connection closes soon after another member becomes the leader. Its client then connects again.
/// * No connection is forwarded twice.
/// * The leader tells the follower who each client is, so both share their slots and memory by the same rules.
/// * A silent client costs the leader nothing until Options::max_wait_ns has passed.
/// * If the members use TLS, each forwarded connection has a mutual TLS session of its own.
///
/// Use only on the thread that owns the underlying network.

#include <cstddef>
#include <cstdint>
#include <deque>
#include <list>
#include <memory>
#include <optional>
#include <span>
#include <string>
#include <string_view>
#include <unordered_map>
#include <vector>

#include "base/connection_slots.hpp"
#include "base/host_resolver.hpp"
#include "runtime/core/agent.hpp"
#include "runtime/core/leadership.hpp"
#include "runtime/core/turn_queue.hpp"
#include "runtime/io/network.hpp"
#include "runtime/io/tls/tls_network.hpp"
#include "runtime/perimeter/forwarding_header.hpp"

namespace lockstep {

class Forwarder final : public io::Network {
 public:
  /// A follower takes this many more connections than the leader, so that only the leader evicts a client.
  static constexpr std::uint32_t spare_connections = 32;

  struct Options {
    const Leadership* leadership = nullptr;              ///< Must outlive the Forwarder.
    std::uint64_t self = 0;                              ///< This member's ID.
    HashSecret key = {};                                 ///< This member's MemberAddresses::forwarding_key.
    std::optional<io::TlsCredentials> credentials = {};  ///< Set if the members use TLS.
    std::int64_t max_wait_ns = 5'000'000'000;
    std::int64_t send_timeout_ns = 30'000'000'000;  ///< A client or a leader that reads nothing for so long is closed.
    std::uint32_t max_connections = 4096;           ///< Of those that wait or are forwarded.
    std::size_t max_memory_bytes = 256U << 20U;     ///< Of their buffers.
  };

  /// `network` must have no other users. `now` is the time of the current poll. Both must outlive this object.
  Forwarder(io::Network& network, const Now& now, const Options& options);

  /// Names the protocol of the latest listener.
  void set_protocol(std::string_view name) { listeners_.back().protocol = name; }

  Result<io::Endpoint> listen(const io::Endpoint& at) override;
  Result<io::ConnectionId> connect(const io::Endpoint& to) override { return network_.connect(to); }
  /// Also closes the forwarded connections, after a short time for their last replies.
  void stop_listening() override;
  std::span<const io::NetworkEvent> poll() override;
  void send(io::ConnectionId id, std::span<const std::byte> bytes) override;
  std::size_t try_send(io::ConnectionId id, const io::SendParts& parts) override;
  void pause(io::ConnectionId id) override { network_.pause(id); }
  void resume(io::ConnectionId id) override { network_.resume(id); }
  void close(io::ConnectionId id) override { network_.close(id); }
  /// For a connection that a follower has forwarded, returns the addresses that the follower saw.
  io::Endpoints endpoints(io::ConnectionId id) override;
  int socket_of(io::ConnectionId id) override { return sockets_.socket_of(id); }
  std::optional<Descriptor> release_listener(std::uint32_t index) override { return network_.release_listener(index); }
  /// Does not hand over a forwarded connection.
  std::optional<Descriptor> release(io::ConnectionId id, std::string& input) override {
    return forwarded_.contains(id) ? Descriptor() : sockets_.release(id, input);
  }
  io::ConnectionId adopt(Descriptor socket) override { return sockets_.adopt(std::move(socket)); }

  /// Call when a client that this member serves has authenticated. Tells its follower, if it has one.
  void note_identified(io::ConnectionId id, Principal principal);

  /// Returns true once after a poll() has found that another member leads. The caller must then close the connections
  /// that it serves, because their clients cannot choose the leader.
  [[nodiscard]] bool take_new_leader();
  /// Returns the number of connections that wait or are forwarded.
  [[nodiscard]] std::size_t connections() const { return links_.size(); }
  /// Returns true if the caller must poll again without waiting for I/O.
  [[nodiscard]] bool wants_poll() const { return wants_poll_; }
  /// Returns the monotonic time by which the caller must poll again.
  [[nodiscard]] std::int64_t deadline_ns() const { return links_.empty() ? INT64_MAX : next_check_ns_; }

 private:
  struct Listener {
    std::string protocol = {};
    bool is_local = false;
  };

  /// One of the two sockets of a Link.
  struct Socket {
    io::ConnectionId id = io::ConnectionId::none;  ///< `none` before it opens, and after its `closed` event.
    std::string sending = {};                      ///< The buffer of the send in flight.
    std::string queued = {};
    std::int64_t send_by_ns = INT64_MAX;
    bool is_paused = false;
    bool is_closing = false;
    bool ends_with_reset = false;  ///< Strangers could otherwise leave all local ports in TIME-WAIT.

    [[nodiscard]] bool is_open() const { return id != io::ConnectionId::none && !is_closing; }
  };

  enum class Stage : std::uint8_t {
    new_client,  ///< It has sent nothing, or what may be the start of a ForwardingHeader.
    waiting,     ///< For a leader, or for its turn to connect to the leader.
    connecting,
    forwarding,
  };

  /// A connection that this member does not serve, or not yet. Its input collects in `leader.queued`.
  struct Link {
    Stage stage = Stage::waiting;
    Socket client = {};
    Socket leader = {};
    std::uint32_t listener = 0;
    ConnectionHolder holder = {};
    bool has_slot = false;
    bool uses_tls = false;         ///< Between the members.
    bool awaits_hello = false;     ///< It is in `greeted_`.
    bool is_in_handshake = false;  ///< It counts in `handshakes_`.
    TurnLink<Link> turn = {};
    ForwardedReplyDecoder replies = {};
    std::optional<io::Endpoints> origin = {};  ///< Set if a follower has forwarded the connection.
    std::uint64_t leader_id = 0;               ///< The member of the latest attempt to connect.
    HashSecret leader_key = {};                ///< That member's key for a ForwardingHeader.
    std::int64_t wait_until_ns = 0;
    std::int64_t attempt_ns = 0;      ///< When the next attempt to connect may start, or the current one times out.
    std::int64_t leader_seen_ns = 0;  ///< When `leader_id` was last known to lead.
    std::int64_t close_at_ns = INT64_MAX;  ///< Set once that member is replaced, or this one stops.
    std::size_t memory_bytes = 0;
  };
  using LinkRef = std::list<Link>::iterator;

  /// A connection that a follower has forwarded, and that this member serves.
  struct Forwarded {
    io::Endpoints origin;
    std::optional<Principal> client = {};
    bool is_client_known = false;             ///< The follower has been sent the line that names `client`.
    std::string sending = {};                 ///< The buffer of a send in flight that has a line.
    std::span<const std::byte> delayed = {};  ///< The caller's send that waits for the line that names `client`.

    [[nodiscard]] bool is_unwrapped() const { return is_client_known && sending.empty(); }
  };

  /// Where new connections go.
  enum class Route : std::uint8_t { here, to_leader, unknown };

  void follow_leader();
  void find_route();
  [[nodiscard]] Route choose_route();
  void take(const io::NetworkEvent& event);
  void accept(const io::NetworkEvent& event);
  void pass_on(const io::NetworkEvent& event);
  void name_client(io::ConnectionId id, Forwarded& connection);
  void on_client_input(LinkRef link, std::string_view bytes);
  void on_leader_input(Link& link, std::string_view bytes);
  void on_connected(Link& link);
  void on_closed(LinkRef link, Socket& socket, std::string_view tls_error);
  void take_slot(Link& link, ConnectionKind kind);
  void free_slot(Link& link);
  void read_header(LinkRef link);
  void follow_header(LinkRef link, const ForwardingHeader& header);
  void reject_header(Link& link, const std::string& warning);
  void dispatch_new(LinkRef link);
  void dispatch(LinkRef link);
  void connect_waiting();
  void start_next_handshake();
  void end_handshake(Link& link);
  void connect_to_leader(LinkRef link);
  void note_failed_attempt(Link& link);
  void serve_here(LinkRef link);
  void copy(Link& link);
  void send_queued(Socket& from, Socket& to);
  void set_paused(Socket& socket, bool is_paused);
  void measure(Link& link);
  void close_largest();
  void check_all();
  void check(LinkRef link);
  void close_soon(Link& link);
  void close(Socket& socket);
  void close(Link& link);
  void erase(LinkRef link);
  void warn(const std::string& text);

  io::Network& sockets_;
  std::unique_ptr<io::TlsNetwork> tls_;  ///< Null unless the members use TLS.
  io::Network& network_;                 ///< `tls_` if there is one, and otherwise `sockets_`.
  const Now& now_;
  Options options_;
  std::vector<Listener> listeners_;

  std::uint64_t leader_ = 0;
  bool is_sequencing_ = false;
  Route route_ = Route::unknown;
  std::optional<std::int64_t> unknown_since_ns_;  ///< Set while the route is unknown.
  HashSecret leader_key_ = {};
  std::uint16_t leader_port_ = 0;
  std::optional<HostResolver> leader_host_;
  std::size_t failed_attempts_ = 0;  ///< Selects one of the leader's addresses.
  bool has_new_leader_ = false;

  std::list<Link> links_;  ///< A list, because sends in flight point into its elements.
  std::unordered_map<io::ConnectionId, LinkRef> by_socket_;
  ConnectionSlots slots_;
  std::uint64_t last_serial_ = 0;
  TurnQueue<Link, &Link::turn> to_connect_;
  std::size_t handshakes_ = 0;
  std::deque<io::ConnectionId> greeted_;  ///< The connections of followers that wait for a ClientHello.
  std::unordered_map<io::ConnectionId, Forwarded> forwarded_;
  std::size_t memory_bytes_ = 0;
  std::int64_t next_check_ns_ = 0;
  std::int64_t next_warning_ns_ = INT64_MIN;

  std::vector<io::NetworkEvent> events_;
  std::deque<std::string> delivered_;  ///< The buffers that entries of events_ point into.
  bool wants_poll_ = false;
};

}  // namespace lockstep
