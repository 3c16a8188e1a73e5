// SPDX-License-Identifier: Apache-2.0
#pragma once

/// Moves bytes between a client::Session and one FakeNetwork connection.

#include <cstdint>
#include <string>
#include <string_view>

#include "bank.hpp"
#include "clients/cpp/session.hpp"
#include "runtime/testing/fake_network.hpp"

namespace lockstep::testing {

inline void write_all(client::Session& session, FakeNetwork& network, io::ConnectionId connection,
                      client::Instant now = {}) {
  if (session.output().empty()) return;
  network.client_sends(connection, session.output());
  session.on_written(session.output().size(), now);
}

/// Calls `handle` with each response. Reads before checking for a disconnect, because the node may report an expired
/// session just before closing. A client that missed this error would retry the session forever.
void read_all(client::Session& session, FakeNetwork& network, io::ConnectionId connection, client::Instant now,
              auto handle) {
  if (!session.is_connected()) return;  // The ID `connection` may now belong to another client.
  const std::string input = network.client_reads(connection);
  for (std::string_view rest = input; !rest.empty();) {
    const auto space = session.input_space();
    const std::size_t bytes = rest.copy(reinterpret_cast<char*>(space.data()), space.size());
    session.on_read(bytes, now);
    rest.remove_prefix(bytes);
  }
  while (const auto response = session.next_response()) handle(*response);
  if (!session.is_connected())
    network.client_closes(connection);
  else if (!network.is_open(connection))
    session.on_disconnected("the node closed the connection");
}

/// Returns the amount in a bank::Balance reply.
inline std::int64_t amount_of(const client::Response& response) {
  const lockstep::Reply aligned(response.request, response.message_type, response.payload);
  return decode<bank::Balance>(aligned.payload().data()).amount();
}

}  // namespace lockstep::testing
