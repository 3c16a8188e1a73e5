// SPDX-License-Identifier: Apache-2.0
#pragma once

/// The client sockets that a node hands over to the new executable during an upgrade. Connections stay open if their
/// clients cannot always retry: those of protocols without sessions, and those before their first handshake.
/// Other clients reconnect and resume their sessions. A TLS connection is closed after its last reply,
/// because OpenSSL cannot export its state.

#include <string>
#include <vector>

#include "base/descriptor.hpp"
#include "runtime/authentication/client_identity.hpp"

namespace lockstep {

/// A connection that stays open across an upgrade. Every command that was decoded from it has been answered.
struct KeptConnection {
  Descriptor socket;
  std::string input;     ///< Bytes that were received but not yet decoded.
  std::string protocol;  ///< Codec::Traits::name.
  std::string state;     ///< From Codec::save().
  SavedIdentity identity = {};
};

struct ClientSockets {
  std::vector<Descriptor> listeners;  ///< In the order of the Perimeter::listen() calls.
  std::vector<KeptConnection> connections;
};

}  // namespace lockstep
