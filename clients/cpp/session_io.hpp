// SPDX-License-Identifier: Apache-2.0
#pragma once

/// Moves bytes between a Session and a socket without blocking. Both functions return true if any bytes moved, and
/// report socket errors to the session.

#include <span>

#include "clients/cpp/session.hpp"
#include "clients/cpp/socket.hpp"

namespace lockstep::client {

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

}  // namespace lockstep::client
