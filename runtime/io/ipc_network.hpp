// SPDX-License-Identifier: Apache-2.0
#pragma once

/// Adds shared-memory clients to another Network. A client connects to a local listener (Endpoint::is_local), and its
/// data then moves through an IpcChannel. All other connections pass through unchanged.
///
/// A client is disconnected if it publishes an impossible position or sends a wakeup that nobody asked for.
///
/// Use only on the thread that owns the underlying network.

#include <cstddef>
#include <set>
#include <string>
#include <unordered_map>
#include <vector>

#include "base/ipc_channel.hpp"
#include "runtime/io/network.hpp"

namespace lockstep::io {

class IpcNetwork final : public Network {
 public:
  /// Bounds the memory of the rings, and the time of a poll.
  static constexpr std::size_t max_clients = 256;

  /// `network` must outlive this object and have no other users.
  explicit IpcNetwork(Network& network) : network_(network) {}

  /// At most one listener may be local.
  Result<Endpoint> listen(const Endpoint& at) override;
  Result<ConnectionId> connect(const Endpoint& to) override { return network_.connect(to); }
  /// Also removes the socket's file, unless the listener was released.
  void stop_listening() override;
  std::span<const NetworkEvent> poll() override;
  void send(ConnectionId id, std::span<const std::byte> bytes) override;
  void pause(ConnectionId id) override;
  void resume(ConnectionId id) override;
  void close(ConnectionId id) override;
  Endpoints endpoints(ConnectionId id) override;
  std::optional<Descriptor> release_listener(std::uint32_t index) override;
  std::optional<Descriptor> release(ConnectionId id, std::string& input) override {
    return is_local(id) ? Descriptor() : network_.release(id, input);
  }
  ConnectionId adopt(Descriptor socket) override { return network_.adopt(std::move(socket)); }

  [[nodiscard]] bool is_local(ConnectionId id) const { return clients_.contains(id); }
  /// Sets whether the thread sleeps if the next poll() finds nothing. Only then must clients wake it.
  void set_may_sleep(bool may_sleep) { may_sleep_ = may_sleep; }
  /// Returns true if the caller must poll again without waiting for I/O.
  [[nodiscard]] bool wants_poll() const { return wants_poll_; }

 private:
  struct Client {
    IpcChannel channel;
    std::vector<std::byte> input = std::vector<std::byte>(16U << 10U);  ///< Bounds what one poll takes from the client.
    std::span<const std::byte> unsent = {};
    std::size_t wakeups_requested = 0;
    bool is_sending = false;
    bool is_paused = false;
    bool is_closing = false;
  };

  [[nodiscard]] Client* find(ConnectionId id);
  void forget_closed();
  void take(const NetworkEvent& event);
  void accept(const NetworkEvent& event);
  /// Moves data in both directions. Returns true if that produced an event.
  bool transfer(ConnectionId id, Client& client);
  void wake(ConnectionId id, Client& client);

  Network& network_;
  std::uint32_t listeners_ = 0;
  std::uint32_t local_listener_ = UINT32_MAX;
  std::string path_;  ///< The file to remove at the end.
  std::unordered_map<ConnectionId, Client> clients_;
  ConnectionId latest_id_ = ConnectionId::none;  ///< Of the client that find() returned last.
  Client* latest_ = nullptr;
  std::vector<ConnectionId> closed_;  ///< Removed by the next poll(), because events may point to their input.
  std::vector<NetworkEvent> events_;
  std::set<std::string> logged_errors_;
  bool may_sleep_ = true;
  bool wants_poll_ = false;
};

}  // namespace lockstep::io
