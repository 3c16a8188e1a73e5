// SPDX-License-Identifier: Apache-2.0
#pragma once

/// The sockets that a perimeter passes to the next release in an upgrade. A Redis or HTTP client cannot always retry,
/// and a native client does not retry before its first handshake, so their connections stay open. Other native clients
/// resume their sessions.
/// A TLS connection is closed after its last reply, because OpenSSL cannot export its state.

#include <cstdint>
#include <string>
#include <vector>

#include "base/descriptor.hpp"

namespace lockstep {

/// A connection on which every decoded command has been answered.
struct KeptConnection {
  Descriptor socket;
  std::string input;               ///< Bytes that were received but not yet decoded.
  std::uint32_t resp_version = 0;  ///< 0 for HTTP, and for a native connection that has not begun its handshake.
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
