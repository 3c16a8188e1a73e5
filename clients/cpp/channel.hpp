// SPDX-License-Identifier: Apache-2.0
#pragma once

/// Performs the non-blocking socket I/O of one Session, and reconnects for as long as the caller needs a connection.
/// The current socket is registered with the client's epoll descriptor. Not thread-safe.

#include <cstddef>
#include <cstdint>
#include <deque>
#include <functional>
#include <map>
#include <optional>
#include <set>
#include <span>
#include <string>
#include <string_view>
#include <utility>

#include "base/host_resolver.hpp"
#include "clients/cpp/session.hpp"
#include "clients/cpp/socket.hpp"
#include "clients/cpp/token_cache.hpp"
#include "clients/cpp/transport.hpp"
#include "lockstep/client_types.hpp"

namespace lockstep::client {

/// Moves bytes between a Session and a socket without blocking. Both functions return true if any bytes moved, and
/// report socket errors to the session.
inline bool write_some(Session& session, ClientSocket& socket, Instant now) {
  const auto output = session.output();
  if (output.empty()) return false;
  const auto bytes = socket.write(std::as_bytes(std::span(output)));
  bytes ? session.on_written(*bytes, now) : session.on_disconnected(bytes.error());
  return bytes && *bytes != 0;
}

inline bool read_some(Session& session, ClientSocket& socket, Instant now) {
  if (!session.is_connected()) return false;
  const auto bytes = socket.read(session.input_space());
  bytes ? session.on_read(*bytes, now) : session.on_disconnected(bytes.error());
  return bytes && *bytes != 0;
}

/// Parses HOST:PORT, where an IPv6 address may be in brackets.
[[nodiscard]] std::optional<NodeAddress> parse_host_and_port(std::string_view text);

/// The nodes that a client knows: first the configured ones, then those that cluster members reported. Adding nodes
/// never invalidates an index or a reference. Not thread-safe.
class NodeList {
 public:
  struct Node {
    NodeAddress address;
    HostResolver resolver;
  };

  NodeList(const NodeAddress& first, std::span<const NodeAddress> others);

  /// Adds the unknown addresses from the payload of a `members` frame, which has one HOST:PORT per line. Ignores
  /// invalid lines.
  void learn(std::string_view members);

  [[nodiscard]] std::size_t size() const { return nodes_.size(); }
  [[nodiscard]] Node& operator[](std::size_t index) { return nodes_[index]; }

 private:
  void add(const NodeAddress& address);

  std::deque<Node> nodes_;
};

template <class T>
[[nodiscard]] std::optional<T> take_front(std::deque<T>& queue) {
  if (queue.empty()) return std::nullopt;
  std::optional<T> front(std::move(queue.front()));
  queue.pop_front();
  return front;
}

class Channel {
 public:
  /// The objects that the channels of one client share.
  struct Shared {
    ClientOptions options;
    TlsContext tls;
    NodeList nodes;
    Descriptor epoll;
    std::uint64_t cluster_tag = 0;  ///< Of the first cluster that any channel has reached.
    bool uses_json = false;         ///< See wire::capability_json.
    bool lacks_token = false;       ///< A channel sets this whenever it cannot connect because the token has expired.
  };
  using OnResponse = std::function<void(const Response&)>;

  Channel(Shared& shared, OnResponse on_response);
  Channel(const Channel&) = delete;
  Channel& operator=(const Channel&) = delete;

  /// Reads and writes the socket. If there is none and `is_needed` is set, connects first. Returns true if any bytes
  /// arrived.
  bool process(Instant now, bool is_needed);
  /// Returns the time by which process() must be called again.
  [[nodiscard]] Instant deadline(bool is_needed) const;
  /// Asks the node to close the session, and disconnects.
  void close(Instant now);

  /// Makes the next connection use the token that the token function returns then.
  void invalidate_token() { tokens_.invalidate(); }
  /// Returns true if only a new token can help.
  [[nodiscard]] bool lacks_token(Instant now) const { return tokens_.rejection() && !tokens_.awaits_key(now); }

  [[nodiscard]] Session& session() { return session_; }
  [[nodiscard]] const Session& session() const { return session_; }
  [[nodiscard]] bool is_ready() const { return session_.state() == Session::State::ready; }
  [[nodiscard]] bool has_failed() const { return session_.state() == Session::State::failed; }
  /// Returns true until a handshake has succeeded, or an error has shown that waiting for one is useless.
  [[nodiscard]] bool awaits_first_handshake() const { return handshakes_ == 0 && !has_given_up_ && !has_failed(); }
  /// Returns true if process() has just found that no known node is compatible with the client. The caller then fails
  /// its waiting calls. A later call tries the nodes again.
  [[nodiscard]] bool has_no_compatible_node() const { return incompatible_nodes_.size() == shared_.nodes.size(); }
  /// Returns the number of connections that have completed their handshake.
  [[nodiscard]] std::uint64_t handshakes() const { return handshakes_; }
  /// Returns the final error if the channel has failed, or else an error with the text of problems().
  [[nodiscard]] ClientError error() const;
  /// Returns the error of a client that has had no handshake.
  [[nodiscard]] ClientError connect_error() const;
  /// Describes the failures since the last reply, or returns "". The errors that nodes have sent come first.
  [[nodiscard]] std::string problems() const;

 private:
  [[nodiscard]] bool prepare_token(Instant now);
  void plan_attempt(Instant now);
  void dial(Instant now);
  bool transfer(Instant now);
  void deliver_responses();
  void record_rejection();
  void drop_socket();
  void watch(int descriptor, std::uint32_t events);
  void unwatch();

  Shared& shared_;
  OnResponse on_response_;
  Session session_;
  TokenCache tokens_;
  std::optional<ConnectAttempt> attempt_;  ///< Set until the handshake succeeds or the attempt fails.
  std::optional<Connector> connector_;
  std::optional<ClientSocket> socket_;
  std::size_t node_ = 0;       ///< Index of the node of the latest attempt.
  bool has_given_up_ = false;  ///< See awaits_first_handshake().
  int silent_handshakes_ = 0;  ///< The number of handshakes in a row that have timed out.
  std::uint64_t handshakes_ = 0;
  std::map<std::size_t, ClientError> rejections_;  ///< The latest error that each node has sent since the last reply.
  std::map<std::size_t, std::string> errors_;  ///< The failure of each node's latest attempt, unless it is a rejection.
  std::set<std::size_t> incompatible_nodes_;
  std::set<std::size_t>
      foreign_nodes_;  ///< The configured nodes that have named another cluster since the last handshake.
  bool has_more_input_ = false;
  bool is_write_blocked_ = false;
  int watched_ = -1;
  std::uint32_t watched_events_ = 0;
};

}  // namespace lockstep::client
