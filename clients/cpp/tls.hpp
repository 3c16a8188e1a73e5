// SPDX-License-Identifier: Apache-2.0
#pragma once

/// The OpenSSL context built from a ClientSecurity's files and settings. Copies share the context. Thread-safe.

#include <expected>
#include <memory>
#include <string>

#include "lockstep/client_security.hpp"

struct ssl_ctx_st;

namespace lockstep::client {

struct TlsContext {
  /// Loads the certificate and key files. Returns an error message if a file or the token is invalid.
  [[nodiscard]] static std::expected<TlsContext, std::string> create(const ClientSecurity& security);

  /// Returns true if connecting to `host` would send the token unencrypted to a non-loopback address, and the user has
  /// not set allow_plaintext_token.
  [[nodiscard]] bool exposes_token(const std::string& host) const;

  std::shared_ptr<ssl_ctx_st> openssl = {};  ///< Null if TLS is off.
  std::string server_name = {};
  bool requires_loopback = false;
};

}  // namespace lockstep::client
