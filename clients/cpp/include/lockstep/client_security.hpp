// SPDX-License-Identifier: Apache-2.0
#pragma once

#include <string>

namespace lockstep {

/// How a client authenticates itself and the node. The default is an anonymous client without TLS.
/// The files are in PEM format, and are read once when the client is created.
struct ClientSecurity {
  std::string token = {};  ///< A token created by the `credentials add` command. Takes precedence over `certificate`.
  /// Enables TLS 1.3, which verifies the node's certificate and host name. Setting any of the next four fields also
  /// enables TLS.
  bool tls = false;
  std::string authority = {};    ///< Path of the trusted CA certificates. If empty, the system's CAs are trusted.
  std::string certificate = {};  ///< Path of the client certificate.
  std::string key = {};          ///< Path of its unencrypted private key. If empty, `certificate` must contain the key.
  std::string server_name = {};  ///< The name that a node's certificate must have. If empty, the node's host is used.
  bool allow_plaintext_token = false;  ///< Allows sending `token` to a non-loopback address without TLS.
};

}  // namespace lockstep
