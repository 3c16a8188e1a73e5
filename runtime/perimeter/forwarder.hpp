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
/// * At its limit of connections, a follower disconnects the address that has the most.
///
/// Use only on the thread that owns the underlying network.

#include <cstddef>
#include <cstdint>
#include <deque>
#include <list>
#include <optional>
#include <span>
#include <string>
#include <string_view>
#include <unordered_map>
#include <vector>

#include "base/host_resolver.hpp"
#include "runtime/core/agent.hpp"
#include "runtime/core/leadership.hpp"
#include "runtime/io/network.hpp"

namespace lockstep {

class Forwarder final : public io::Network {
 public:
  /// A follower takes this many more connections than the leader, which knows better whom to disconnect.
  static constexpr std::uint32_t spare_connections = 32;

  struct Options {
    const Leadership* leadership = nullptr;  ///< Must outlive the Forwarder.
    std::uint64_t self = 0;                  ///< This member's ID.
    HashSecret key = {};                     ///< This member's MemberAddresses::forwarding_key.
    std::int64_t max_wait_ns = 5'000'000'000;
    std::int64_t send_timeout_ns = 30'000'000'000;  ///< A client or a leader that reads nothing for so long is closed.
    std::size_t max_connections = 4096;             ///< Of those that wait or are forwarded.
    std::size_t max_memory_bytes = 256U << 20U;     ///< Of their buffers.
  };

  /// `network` must have no other users. `now` is the time of the current poll. Both must outlive this object.
  Forwarder(io::Network& network, const Now& now, const Options& options)
      : network_(network), now_(now), options_(options) {}

  /// Names the protocol of the latest listener.
  void set_protocol(std::string_view name) { listeners_.back().protocol = name; }

  Result<io::Endpoint> listen(const io::Endpoint& at) override;
  Result<io::ConnectionId> connect(const io::Endpoint& to) override { return network_.connect(to); }
  /// Also closes the forwarded connections, after a short time for their last replies.
  void stop_listening() override;
  std::span<const io::NetworkEvent> poll() override;
  void send(io::ConnectionId id, std::span<const std::byte> bytes) override { network_.send(id, bytes); }
  std::size_t try_send(io::ConnectionId id, const io::SendParts& parts) override {
    return network_.try_send(id, parts);
  }
  void pause(io::ConnectionId id) override { network_.pause(id); }
  void resume(io::ConnectionId id) override { network_.resume(id); }
  void close(io::ConnectionId id) override { network_.close(id); }
  /// For a connection that a follower has forwarded, returns the addresses that the follower saw.
  io::Endpoints endpoints(io::ConnectionId id) override;
  int socket_of(io::ConnectionId id) override { return network_.socket_of(id); }
  std::optional<Descriptor> release_listener(std::uint32_t index) override { return network_.release_listener(index); }
  std::optional<Descriptor> release(io::ConnectionId id, std::string& input) override {
    return network_.release(id, input);
  }
  io::ConnectionId adopt(Descriptor socket) override { return network_.adopt(std::move(socket)); }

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

    [[nodiscard]] bool is_open() const { return id != io::ConnectionId::none && !is_closing; }
  };

  enum class Stage : std::uint8_t {
    identifying,  ///< The first bytes may be a ForwardingHeader.
    waiting,      ///< For a leader, or for the next attempt to connect to it.
    connecting,
    forwarding,
  };

  /// The number of links of each address_group().
  using Sources = std::unordered_map<std::string, std::size_t>;

  /// A connection that this member does not serve, or not yet. Its input collects in `leader.queued`.
  struct Link {
    Stage stage = Stage::waiting;
    Socket client = {};
    Socket leader = {};
    std::uint32_t listener = 0;
    Sources::value_type* source = nullptr;
    std::optional<io::Endpoints> origin = {};  ///< Set if a follower has forwarded the connection.
    std::uint64_t leader_id = 0;               ///< The member to which `leader` connects.
    std::string header = {};                   ///< The ForwardingHeader for that member.
    std::int64_t wait_until_ns = 0;
    std::int64_t attempt_ns = 0;      ///< When the next attempt to connect may start, or the current one times out.
    std::int64_t leader_seen_ns = 0;  ///< When `leader_id` was last known to lead.
    std::int64_t close_at_ns = INT64_MAX;  ///< Set once that member is replaced, or this one stops.
    std::size_t memory_bytes = 0;
  };
  using LinkRef = std::list<Link>::iterator;

  /// Where new connections go.
  enum class Route : std::uint8_t { here, to_leader, unknown };

  void follow_leader();
  void find_route();
  [[nodiscard]] Route choose_route();
  void take(const io::NetworkEvent& event);
  void accept(const io::NetworkEvent& event);
  [[nodiscard]] bool make_room_for(const std::string& source);
  void on_received(LinkRef link, bool is_from_client, std::span<const std::byte> bytes);
  void on_connected(Link& link);
  void on_closed(LinkRef link, Socket& socket);
  void identify(LinkRef link);
  void dispatch(LinkRef link);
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

  io::Network& network_;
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
  Sources sources_;
  std::deque<io::ConnectionId> newest_;  ///< The latest connections to the native port, oldest first.
  std::unordered_map<io::ConnectionId, io::Endpoints> origins_;  ///< Of the forwarded connections that are served here.
  std::size_t memory_bytes_ = 0;
  std::int64_t next_check_ns_ = 0;
  std::int64_t next_warning_ns_ = INT64_MIN;

  std::vector<io::NetworkEvent> events_;
  std::deque<std::string> delivered_;  ///< The buffers that entries of events_ point into.
  bool wants_poll_ = false;
};

}  // namespace lockstep
