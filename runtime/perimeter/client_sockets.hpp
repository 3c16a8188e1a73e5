// SPDX-License-Identifier: Apache-2.0
#pragma once

/// The client sockets that a node hands over to the new executable during an upgrade. Connections stay open if their
/// clients cannot always retry: Redis clients, HTTP clients, and native-protocol clients before their first handshake.
/// Other native-protocol clients reconnect and resume their sessions. A TLS connection is closed after its last reply,
/// because OpenSSL cannot export its state.

#include <cstdint>
#include <string>
#include <vector>

#include "base/descriptor.hpp"

namespace lockstep {

/// A connection that stays open across an upgrade. Every command that was decoded from it has been answered.
struct KeptConnection {
  Descriptor socket;
  std::string input;               ///< Bytes that were received but not yet decoded.
  std::uint32_t resp_version = 0;  ///< The Redis protocol version in use, or 0 if this is not a Redis connection.
  std::uint32_t database = 0;
  std::string name = {};
  std::string transaction = {};  ///< The commands of the open MULTI transaction.
  std::string credential = {};   ///< See Connection::credential.
  bool is_http = false;
};

struct ClientSockets {
  std::vector<Descriptor> listeners;  ///< In the order of the Perimeter::listen() calls.
  std::vector<KeptConnection> connections;
};

}  // namespace lockstep
