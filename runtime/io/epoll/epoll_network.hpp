// SPDX-License-Identifier: Apache-2.0
#pragma once

/// Level-triggered epoll implementation of Network. The reactor waits for readiness and calls on_ready(). Each
/// connection receives at most one buffer per poll iteration. Not thread-safe.

#include <cstdint>
#include <vector>

#include "base/descriptor.hpp"
#include "runtime/io/backend.hpp"
#include "runtime/io/network.hpp"
#include "runtime/io/reactor.hpp"
#include "runtime/io/receive_buffers.hpp"

namespace lockstep::io {

class EpollNetwork final : public Network {
 public:
  /// `epoll` is the reactor's descriptor and must outlive this object.
  EpollNetwork(int epoll, const ReactorOptions& options, ReactorCounts& counts);
  ~EpollNetwork() override;
  EpollNetwork(const EpollNetwork&) = delete;
  EpollNetwork& operator=(const EpollNetwork&) = delete;
  [[nodiscard]] Result<void> start();

  Result<Endpoint> listen(const Endpoint& at) override;
  Result<ConnectionId> connect(const Endpoint& to) override;
  void stop_listening() override;
  std::span<const NetworkEvent> poll() override;
  void send(ConnectionId id, std::span<const std::byte> bytes) override;
  std::size_t try_send(ConnectionId id, const SendParts& parts) override;
  void pause(ConnectionId id) override;
  void resume(ConnectionId id) override;
  void close(ConnectionId id) override;
  std::optional<Descriptor> release_listener(std::uint32_t index) override;
  std::optional<Descriptor> release(ConnectionId id, std::string& input) override;
  ConnectionId adopt(Descriptor socket) override;
  Endpoints endpoints(ConnectionId id) override { return connections_.endpoints(id); }
  int socket_of(ConnectionId id) override { return connections_.socket_of(id); }

  // Called by the reactor.
  void on_ready(Tag tag, std::uint32_t readiness);
  /// Starts accepting again once the backoff after a failed accept has expired.
  void resume_listeners(std::int64_t steady_ns);
  /// Returns the steady-clock time at which the accept backoff expires, or INT64_MAX.
  [[nodiscard]] std::int64_t deadline_ns() const { return backoff_until_ns_; }
  /// Returns true if poll() must run before sleeping, to deliver events or to free buffers for waiting connections.
  [[nodiscard]] bool wants_poll() const { return !events_.empty() || (!starved_.empty() && events_.has_delivered()); }

 private:
  struct Connection : ConnectionBase {
    std::uint32_t watched = 0;  ///< Current epoll event mask.
    bool registered = false;
    bool dialing = false;  ///< connect() is in progress.
  };

  void accept_some(std::uint32_t listener);
  void add_connection(int fd, std::uint32_t listener);
  void finish_connect(std::uint32_t slot);
  void receive_some(std::uint32_t slot);
  void send_some(std::uint32_t slot);
  /// Updates the epoll event mask to match the connection's state.
  void watch(std::uint32_t slot);
  void pause_listener(std::uint32_t listener);
  void end(std::uint32_t slot, int error);

  const int epoll_;
  const ReactorOptions options_;
  ReactorCounts& counts_;
  ConnectionTable<Connection> connections_;
  std::vector<Descriptor> listeners_;
  std::int64_t backoff_until_ns_ = INT64_MAX;
  ReceiveBuffers buffers_;
  std::vector<std::uint32_t> free_buffers_;
  std::vector<std::uint32_t> starved_;  ///< Slot numbers of connections waiting for a receive buffer.
  EventQueue events_;
};

}  // namespace lockstep::io
