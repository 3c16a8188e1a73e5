// SPDX-License-Identifier: Apache-2.0
#pragma once

/// Socket interface with io_uring, epoll and simulated implementations. poll() returns events in batches to avoid a
/// virtual call per message. Not thread-safe.
///
/// * A ConnectionId is never reused. Calls with a stale id are ignored, because `closed` may still be queued.
/// * A half-close by the peer closes the connection.
/// * Each connection has at most one send in flight. Its data must stay valid until the `sent` event.
/// * Data arrives in order. pause() applies backpressure by leaving data in the kernel, which closes the TCP window.

#include <array>
#include <cstddef>
#include <cstdint>
#include <optional>
#include <span>
#include <string>

#include "base/descriptor.hpp"
#include "base/error.hpp"

namespace lockstep::io {

/// The low 32 bits are a slot in the connection table. The high 32 bits are a generation, incremented on slot reuse.
enum class ConnectionId : std::uint64_t { none = 0 };

struct Endpoint {
  std::string host = "127.0.0.1";
  std::uint16_t port = 0;  ///< TCP port. Pass 0 to listen() to let the kernel choose one.
  bool shared = false;     ///< Use SO_REUSEPORT. Every listener on the port must set this.
  int inherited = -1;      ///< A socket that already listens at this address. listen() duplicates it.
  bool is_first = false;   ///< With `shared`: fail if another process already listens on the port.
  bool is_local = false;   ///< `host` is the path of a Unix socket. Only listen() supports it.
  /// Returns HOST:PORT, with an IPv6 host in brackets.
  [[nodiscard]] std::string text() const {
    const bool brackets = host.find(':') != std::string::npos;
    return (brackets ? "[" : "") + host + (brackets ? "]:" : ":") + std::to_string(port);
  }
};

/// The numeric addresses of a connection's two ends.
struct Endpoints {
  Endpoint local;
  Endpoint remote;
};

enum class NetworkEventKind : std::uint8_t {
  accepted,   ///< An inbound connection is open and being read.
  connected,  ///< An outbound connection is open and being read.
  received,   ///< `data` is valid until the next poll().
  sent,       ///< The whole send has completed.
  closed,     ///< Last event of a connection. `error` is an errno or 0. `data` may hold an error message.
};

struct NetworkEvent {
  NetworkEventKind kind{};
  int error = 0;
  std::uint32_t listener = 0;  ///< For `accepted`: the listener's index, in order of listen() calls.
  ConnectionId connection{};
  std::span<const std::byte> data{};
};

/// Two buffers that are sent as if they were one.
using SendParts = std::array<std::span<const std::byte>, 2>;

class Network {
 public:
  virtual ~Network() = default;
  /// Starts accepting connections and returns the bound address.
  [[nodiscard]] virtual Result<Endpoint> listen(const Endpoint& at) = 0;
  /// Starts connecting. The outcome is a `connected` or `closed` event; do not send before it. `to` must be numeric,
  /// because name resolution would block. Returns an error if the attempt cannot start.
  [[nodiscard]] virtual Result<ConnectionId> connect(const Endpoint& to) = 0;
  /// Closes all listeners. Existing connections stay open.
  virtual void stop_listening() = 0;
  /// Returns new events without blocking. The next call invalidates them and their data.
  [[nodiscard]] virtual std::span<const NetworkEvent> poll() = 0;
  /// Sends all of `bytes`, then reports `sent`. Must not be called while a send of this connection is in flight.
  virtual void send(ConnectionId connection, std::span<const std::byte> bytes) = 0;
  /// Sends as much of `parts` as the connection takes at once, and returns that number of bytes. It uses the buffers
  /// only during the call, and reports no `sent` event. The result may always be 0. Pass the rest to send(), which also
  /// reports any error. Must not be called while a send of this connection is in flight.
  [[nodiscard]] virtual std::size_t try_send(ConnectionId, const SendParts& /*parts*/) { return 0; }
  /// Stops reading. Data that was received but not yet reported is kept until resume(), and so is an EOF that follows
  /// it. Events that poll() has already returned stay valid. If paused connections occupy too many receive buffers,
  /// their data is reported despite the pause.
  virtual void pause(ConnectionId connection) = 0;
  virtual void resume(ConnectionId connection) = 0;
  /// Closes a connection. Its only further event is `closed`, delivered once all its operations have finished.
  virtual void close(ConnectionId connection) = 0;
  /// Lets a connection receive before the others when the shared receive buffers have run out.
  virtual void prioritize(ConnectionId) {}
  /// Returns a connection's addresses, or default values if they are unknown. Makes system calls.
  [[nodiscard]] virtual Endpoints endpoints(ConnectionId) { return {}; }
  /// Returns a connection's socket, or -1. The socket may be closed by the next call of this object or its reactor.
  [[nodiscard]] virtual int socket_of(ConnectionId) { return -1; }

  // These functions hand sockets over to the new executable during an upgrade. A release function returns nullopt while
  // operations on the socket are in flight; call it again after the next poll(). It returns a closed Descriptor if
  // there is no socket to hand over.

  /// Stops accepting on a listener and returns its socket, once all its `accepted` events have been delivered. The
  /// socket stays open, so new connections wait in the kernel's listen queue.
  [[nodiscard]] virtual std::optional<Descriptor> release_listener(std::uint32_t /*index*/) { return Descriptor(); }
  /// Gives up a connection and returns its socket, still open. Appends to `input` the data that was received but not
  /// yet delivered. The connection must be paused and have no send in flight. A `closed` event still follows.
  [[nodiscard]] virtual std::optional<Descriptor> release(ConnectionId, std::string& /*input*/) { return Descriptor(); }
  /// Starts reading from a connected socket. Returns ConnectionId::none at the connection limit.
  [[nodiscard]] virtual ConnectionId adopt(Descriptor) { return ConnectionId::none; }
};

}  // namespace lockstep::io
