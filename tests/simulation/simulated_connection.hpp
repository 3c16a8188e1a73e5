// SPDX-License-Identifier: Apache-2.0
#pragma once

/// Moves bytes between a client::Session and one FakeNetwork connection.

#include <cstdint>
#include <cstring>
#include <optional>
#include <string>
#include <string_view>

#include "bank.hpp"
#include "clients/cpp/session.hpp"
#include "protocols/http/testing/websocket_client.hpp"
#include "runtime/testing/fake_network.hpp"

namespace lockstep::testing {

/// A client's connection to the native port, or a WebSocket on the HTTP port of a node without a Redis port.
class SimulatedSocket {
 public:
  SimulatedSocket() = default;
  SimulatedSocket(FakeNetwork& network, io::ConnectionId id) : network_(&network), id_(id) {}
  SimulatedSocket(FakeNetwork& network, bool uses_websocket)
      : network_(&network), id_(network.connect(uses_websocket ? 1 : 0)) {
    if (uses_websocket) websocket_.emplace();
  }

  void send(std::string_view bytes) {
    if (!websocket_) return network_->client_sends(id_, bytes);
    if (const std::string wrapped = websocket_->wrap(bytes); !wrapped.empty()) network_->client_sends(id_, wrapped);
  }
  [[nodiscard]] std::string read() {
    if (!websocket_) return network_->client_reads(id_);
    const std::string bytes = websocket_->unwrap(network_->client_reads(id_));
    if (is_open()) send("");
    return bytes;
  }
  /// Returns only complete frames of the native protocol. A follower that forwards a connection may split a frame.
  [[nodiscard]] std::string read_frames() {
    input_ += read();
    std::size_t complete_bytes = 0;
    for (wire::FrameHeader header; input_.size() >= complete_bytes + sizeof header;) {
      std::memcpy(&header, input_.data() + complete_bytes, sizeof header);
      if (input_.size() < complete_bytes + sizeof header + header.length) break;
      complete_bytes += sizeof header + header.length;
    }

    std::string frames = input_.substr(0, complete_bytes);
    input_.erase(0, complete_bytes);
    return frames;
  }
  void close() { network_->client_closes(id_); }
  [[nodiscard]] bool is_open() const { return network_->is_open(id_); }

 private:
  FakeNetwork* network_ = nullptr;
  io::ConnectionId id_{};
  std::optional<WebSocketClient> websocket_;
  std::string input_;  // The start of a frame.
};

inline void write_all(client::Session& session, SimulatedSocket& socket, client::Instant now) {
  if (session.output().empty()) return;
  socket.send(session.output());
  session.on_written(session.output().size(), now);
}

/// Calls `handle` with each response. Reads before checking for a disconnect, because the node may report an expired
/// session just before closing. A client that missed this error would retry the session forever.
void read_all(client::Session& session, SimulatedSocket& socket, client::Instant now, auto handle) {
  if (!session.is_connected()) return;  // The socket's ID may now belong to another client.
  const std::string input = socket.read();
  for (std::string_view rest = input; !rest.empty();) {
    const auto space = session.input_space();
    const std::size_t bytes = rest.copy(reinterpret_cast<char*>(space.data()), space.size());
    session.on_read(bytes, now);
    rest.remove_prefix(bytes);
  }
  while (const auto response = session.next_response()) handle(*response);
  if (!session.is_connected())
    socket.close();
  else if (!socket.is_open())
    session.on_disconnected("the node closed the connection");
}

inline void write_all(client::Session& session, FakeNetwork& network, io::ConnectionId connection,
                      client::Instant now = {}) {
  SimulatedSocket socket(network, connection);
  write_all(session, socket, now);
}

void read_all(client::Session& session, FakeNetwork& network, io::ConnectionId connection, client::Instant now,
              auto handle) {
  SimulatedSocket socket(network, connection);
  read_all(session, socket, now, handle);
}

/// Returns the amount in a bank::Balance reply.
inline std::int64_t amount_of(const client::Response& response) {
  const lockstep::Reply aligned(response.request, response.message_type, response.payload);
  return decode<bank::Balance>(aligned.payload().data()).amount();
}

}  // namespace lockstep::testing
