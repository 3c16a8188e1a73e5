// SPDX-License-Identifier: Apache-2.0
#pragma once

/// Determines the principal (the authenticated identity) of each client connection, and adds TLS to the client ports.
/// Tokens are looked up by hash, so the time of a lookup reveals nothing about valid tokens. Client I/O thread only.

#include <cstdint>
#include <memory>
#include <optional>
#include <string>
#include <string_view>

#include "runtime/io/tls/tls_network.hpp"
#include "runtime/perimeter/client_access.hpp"
#include "runtime/perimeter/connection.hpp"

namespace lockstep {

class Authenticator {
 public:
  /// If `access` is null, all clients are anonymous and use plaintext. Both arguments must outlive this object.
  Authenticator(io::Network& sockets, const ClientAccess* access);

  /// Returns the network to use for client I/O: the TLS layer if TLS is enabled, otherwise the plain sockets.
  [[nodiscard]] io::Network& network() { return tls_ ? *tls_ : sockets_; }
  [[nodiscard]] bool uses_tls() const { return tls_.has_value(); }
  [[nodiscard]] bool has_credentials() const { return table_ != nullptr; }
  [[nodiscard]] bool allows_anonymous() const { return access_ == nullptr || access_->allows_anonymous(); }
  [[nodiscard]] bool has_queued_handshakes() const { return tls_ && tls_->has_queued_handshakes(); }

  /// Initializes a new connection. It starts as authenticated only if TLS is off and anonymous clients are allowed.
  /// A local connection never uses TLS.
  void admit(Connection& connection, bool is_local = false) const;
  /// Authenticates a connection by its certificate, if possible. Call when its TLS handshake is complete.
  void finish_handshake(Connection& connection);
  /// Sets the connection's principal from `token`, or from its certificate if `token` is empty. A client with neither
  /// is anonymous, if that is allowed. On failure, returns false and leaves the connection unchanged.
  [[nodiscard]] bool authenticate(Connection& connection, std::string_view token);
  /// Like authenticate(), but takes the id of a credential that the client has already presented (Credential::id), or
  /// "" for none.
  bool identify(Connection& connection, const std::string& credential);

  /// Switches to the latest version of the credentials file, and returns true if it has changed. The caller must then
  /// close each connection for which is_revoked() is true.
  bool follow_credentials();
  /// Returns the monotonic time by which an idle thread must call follow_credentials() again.
  [[nodiscard]] std::int64_t deadline_ns(std::int64_t now_ns) const {
    return has_credentials() ? now_ns + std::chrono::nanoseconds(ClientAccess::check_interval).count() : INT64_MAX;
  }
  [[nodiscard]] bool is_revoked(const Connection& connection) const;

 private:
  [[nodiscard]] std::optional<Principal> find(const std::string& credential) const;

  io::Network& sockets_;
  const ClientAccess* access_;
  std::optional<io::TlsNetwork> tls_;
  /// The credentials against which all open connections were last checked.
  std::shared_ptr<const CredentialTable> table_;
};

/// Returns the value that the journal stores instead of a session's secret. The value is a one-way hash, so a reader of
/// the journal cannot resume the session. The hash includes the principal (the client's identity), so another principal
/// cannot resume the session either.
[[nodiscard]] std::uint64_t session_verifier(Principal principal, std::uint64_t secret);

}  // namespace lockstep
