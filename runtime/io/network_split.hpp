// SPDX-License-Identifier: Apache-2.0
#pragma once

/// Splits one Network into two sides, for client and peer connections on the same thread. Each side sees only its own
/// connections. Only first().poll() polls the underlying network, so call it before second().poll() in each iteration.
/// The events of both sides are valid until the next first().poll(). The connections of second() have priority for
/// receive buffers. Not thread-safe.

#include <vector>

#include "runtime/io/network.hpp"

namespace lockstep::io {

class NetworkSplit {
 public:
  explicit NetworkSplit(Network& network) : network_(network), first_(*this, 0), second_(*this, 1) {}
  NetworkSplit(const NetworkSplit&) = delete;
  NetworkSplit& operator=(const NetworkSplit&) = delete;

  [[nodiscard]] Network& first() { return first_; }
  [[nodiscard]] Network& second() { return second_; }

 private:
  class Side final : public Network {
   public:
    Side(NetworkSplit& split, std::size_t index) : split_(split), index_(index) {}

    Result<Endpoint> listen(const Endpoint& at) override;
    Result<ConnectionId> connect(const Endpoint& to) override;
    /// Closes the listeners of both first() and second().
    void stop_listening() override { split_.network_.stop_listening(); }
    std::span<const NetworkEvent> poll() override;
    void send(ConnectionId id, std::span<const std::byte> bytes) override { split_.network_.send(id, bytes); }
    std::size_t try_send(ConnectionId id, const SendParts& parts) override {
      return split_.network_.try_send(id, parts);
    }
    void pause(ConnectionId id) override { split_.network_.pause(id); }
    void resume(ConnectionId id) override { split_.network_.resume(id); }
    void close(ConnectionId id) override { split_.network_.close(id); }
    Endpoints endpoints(ConnectionId id) override { return split_.network_.endpoints(id); }
    int socket_of(ConnectionId id) override { return split_.network_.socket_of(id); }
    std::optional<Descriptor> release_listener(std::uint32_t index) override;
    std::optional<Descriptor> release(ConnectionId id, std::string& input) override {
      return split_.network_.release(id, input);
    }
    /// Takes over a connected socket. Its events always go to first(), even if this function is called on second().
    ConnectionId adopt(Descriptor socket) override { return split_.network_.adopt(std::move(socket)); }

   private:
    friend NetworkSplit;
    NetworkSplit& split_;
    std::size_t index_;
    std::uint32_t listeners_ = 0;
    std::vector<NetworkEvent> events_;
    std::vector<NetworkEvent> delivered_;
  };

  /// The owner of a listener (0 for first(), 1 for second()) and its index among that owner's listeners.
  struct Listener {
    std::size_t side = 0;
    std::uint32_t index = 0;
  };

  void distribute(std::span<const NetworkEvent> events);
  void distribute_accepted(NetworkEvent event);
  void add_to_second(ConnectionId id);
  [[nodiscard]] Side& side(std::size_t index) { return index == 0 ? first_ : second_; }

  Network& network_;
  Side first_;
  Side second_;
  std::vector<Listener> listeners_;
  std::vector<ConnectionId> second_connections_;  ///< Connections that belong to second(). They are few.
};

}  // namespace lockstep::io
