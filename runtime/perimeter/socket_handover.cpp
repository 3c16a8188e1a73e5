// SPDX-License-Identifier: Apache-2.0
#include "runtime/perimeter/socket_handover.hpp"

#include <optional>
#include <string>

namespace lockstep {

bool SocketHandover::collect() {
  while (collected_.listeners.size() != parts_.listeners.size()) {
    auto socket = parts_.network.release_listener(static_cast<std::uint32_t>(collected_.listeners.size()));
    if (!socket) return false;
    collected_.listeners.push_back(std::move(*socket));
  }

  bool is_done = true;
  for (Connection& connection : parts_.connections.all()) {
    const bool client_resumes = connection.session.has_handshake() || !connection.subscriptions.empty();
    if (connection.is_free() || !connection.takes_input() || client_resumes) continue;

    parts_.scheduler.set_wait(connection, Wait::handover);
    const bool is_answered = connection.requests.empty() && connection.output.unsent_bytes() == 0;
    if (connection.is_disconnected()) {
      parts_.closer.close(connection);
    } else if (is_answered) {
      collect(connection);
    }
    is_done = is_done && connection.is_closed();
  }
  return is_done;
}

/// Takes the socket from the network, unless a receive is still in flight.
void SocketHandover::collect(Connection& connection) {
  std::optional<std::string> state = connection.codec().save(connection);
  if (!state) return parts_.closer.close(connection);

  std::string& input = connection.input.join(parts_.buffers);
  auto socket = parts_.network.release(connection.id(), input);
  if (!socket) return;

  if (socket->is_open())
    collected_.connections.push_back({std::move(*socket), input, std::string(connection.codec().traits.name),
                                      std::move(*state), connection.identity.save()});
  parts_.closer.close(connection);
}

}  // namespace lockstep
