// SPDX-License-Identifier: Apache-2.0
#pragma once

/// Determines the principal of each client connection, and adds TLS to the client ports. Tokens are looked up by hash,
/// so the time of a lookup reveals nothing about valid tokens. Client I/O thread only.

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

  /// Returns the network that carries the clients' plaintext.
  [[nodiscard]] io::Network& network() { return tls_ ? *tls_ : sockets_; }
  [[nodiscard]] bool uses_tls() const { return tls_.has_value(); }
  [[nodiscard]] bool has_credentials() const { return table_ != nullptr; }
  [[nodiscard]] bool allows_anonymous() const { return access_ == nullptr || access_->allows_anonymous(); }
  [[nodiscard]] bool has_queued_handshakes() const { return tls_ && tls_->has_queued_handshakes(); }

  /// Sets the initial state of a new connection.
  void admit(Connection& connection) const;
  /// Authenticates a connection by its certificate, if possible. Call when its TLS handshake is complete.
  void finish_handshake(Connection& connection);
  /// Sets the connection's principal from `token`, or from its certificate if `token` is empty. A client with neither
  /// is anonymous, if that is allowed. On failure, returns false and leaves the connection unchanged.
  [[nodiscard]] bool authenticate(Connection& connection, std::string_view token);
  /// Like authenticate(), but takes a Credential::id that the client has already proved, or "" for no credential.
  bool identify(Connection& connection, const std::string& credential);

  /// Returns true if the credentials have changed. The caller must then close each connection that is_revoked().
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
  std::shared_ptr<const CredentialTable> table_;  ///< The version against which all connections have been checked.
};

/// Returns the value that the journal stores instead of a session's secret. The value is a one-way hash that includes
/// the principal, so neither a reader of the journal nor another principal can resume the session.
[[nodiscard]] std::uint64_t session_verifier(Principal principal, std::uint64_t secret);

}  // namespace lockstep
