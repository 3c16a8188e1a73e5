// SPDX-License-Identifier: Apache-2.0
#pragma once

/// The loaded form of a ClientSecurity. Copies share the OpenSSL context. Thread-safe.

#include <expected>
#include <memory>
#include <string>

#include "lockstep/client_security.hpp"

struct ssl_ctx_st;

namespace lockstep::client {

struct TlsContext {
  /// Reads the files. Returns an error message if a file or the token is invalid.
  [[nodiscard]] static std::expected<TlsContext, std::string> create(const ClientSecurity& security);

  /// Returns true if a connection to `host` would send a token over the network without encryption or permission.
  [[nodiscard]] bool exposes_token(const std::string& host) const;

  std::shared_ptr<ssl_ctx_st> openssl = {};  ///< Null if TLS is off.
  std::string server_name = {};
  bool requires_loopback = false;
};

}  // namespace lockstep::client
