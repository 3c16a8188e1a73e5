// SPDX-License-Identifier: Apache-2.0
#pragma once

/// I/O test helpers: blocking loopback clients and a server that records events.

#include <doctest/doctest.h>
#include <sys/resource.h>

#include <functional>
#include <map>
#include <memory>
#include <string>
#include <vector>

#include "base/descriptor.hpp"
#include "runtime/io/reactor.hpp"

namespace lockstep::io::test {

/// Runs `body` once for each backend that this host allows.
void on_each_backend(const std::function<void(Backend)>& body);

[[nodiscard]] std::unique_ptr<Reactor> reactor_of(Backend backend, const ReactorOptions& options = {});

/// Returns a blocking socket connected to 127.0.0.1:port, with a one-minute receive timeout.
[[nodiscard]] Descriptor connect_to(std::uint16_t port);

/// Connects an existing blocking socket to 127.0.0.1:port.
[[nodiscard]] bool try_connect(int fd, std::uint16_t port);
void connect_socket(int fd, std::uint16_t port);

/// Returns deterministic pseudo-random bytes, for detecting lost or repeated data.
[[nodiscard]] std::vector<std::byte> pattern(std::size_t bytes, std::uint64_t seed);

/// Sends all of `bytes`, blocking.
void send_all(int fd, std::span<const std::byte> bytes);
/// Receives `count` bytes, or fewer if the peer closes the connection.
[[nodiscard]] std::vector<std::byte> receive_exactly(int fd, std::size_t count);

/// Returns the number of open descriptors in this process.
[[nodiscard]] std::size_t open_descriptors();

/// Lowers a soft resource limit until restore() or destruction.
class LowerLimit {
 public:
  LowerLimit(int resource, rlim_t value);
  ~LowerLimit() { restore(); }
  LowerLimit(const LowerLimit&) = delete;
  LowerLimit& operator=(const LowerLimit&) = delete;
  void restore();

 private:
  int resource_;
  rlimit before_{};
};

/// Server that runs on the test's thread and records events and received data.
class Server {
 public:
  explicit Server(Backend backend, const ReactorOptions& options = {});

  [[nodiscard]] Reactor& reactor() { return *reactor_; }
  [[nodiscard]] Network& network() { return reactor_->network(); }
  [[nodiscard]] std::uint16_t port() const { return port_; }

  /// Polls once, sleeping up to 1 ms if idle. Returns the number of events.
  std::size_t step();
  /// Polls until `done` returns true. Fails the test after one minute.
  void until(const std::function<bool()>& done);
  /// Polls for the given duration.
  void settle(int milliseconds);

  /// Waits for the next connection and returns its id.
  ConnectionId accept();
  void send(ConnectionId id, std::span<const std::byte> bytes) { network().send(id, bytes); }

  std::map<ConnectionId, std::vector<std::byte>> received;
  std::map<ConnectionId, int> sent;
  std::map<ConnectionId, int> closed_error;  ///< The errno (or 0) of each closed connection.
  std::vector<ConnectionId> accepted;
  std::size_t closes = 0;
  std::function<void(const NetworkEvent&)> on_event = [](const NetworkEvent&) {};

 private:
  std::unique_ptr<Reactor> reactor_;
  std::uint16_t port_ = 0;
  std::size_t taken_ = 0;
};

/// Returns the total bytes received on all connections.
[[nodiscard]] std::size_t received_bytes(const Server& server);

/// Closes a socket so that its peer sees a reset.
void reset_connection(Descriptor& socket);

}  // namespace lockstep::io::test
