// SPDX-License-Identifier: Apache-2.0
#pragma once

/// Determines the principal (the authenticated identity) of each client connection, and adds TLS to the client ports.
/// Tokens are looked up by hash, so the time of a lookup reveals nothing about valid tokens. A signed token is
/// verified on another thread (token_verifier.hpp), and is valid until it expires or its key is removed. Client I/O
/// thread only.

#include <chrono>
#include <cstdint>
#include <map>
#include <memory>
#include <optional>
#include <string>
#include <string_view>
#include <utility>
#include <vector>

#include "lockstep/address.hpp"
#include "runtime/authentication/client_access.hpp"
#include "runtime/authentication/client_identity.hpp"
#include "runtime/authentication/token_verifier.hpp"
#include "runtime/core/blocked_principals.hpp"
#include "runtime/io/tls/tls_network.hpp"

namespace lockstep {

class Authenticator {
 public:
  /// If `access` is null, all clients are anonymous and use plaintext. `tokens` is required if `access` has a JWKS
  /// file. `blocked` may be null. All arguments must outlive this object.
  Authenticator(io::Network& sockets, const ClientAccess* access, TokenChannel* tokens,
                const BlockedPrincipals* blocked);

  /// Returns the network to use for client I/O: the TLS layer if TLS is enabled, otherwise the plain sockets.
  [[nodiscard]] io::Network& network() { return tls_ ? *tls_ : sockets_; }
  [[nodiscard]] bool uses_tls() const { return tls_.has_value(); }
  [[nodiscard]] bool has_credentials() const { return table_ != nullptr; }
  [[nodiscard]] bool allows_anonymous() const { return access_ == nullptr || access_->allows_anonymous(); }
  /// Requires uses_tls().
  [[nodiscard]] io::TlsNetwork& tls() { return *tls_; }

  /// Returns the identity of a new connection. It starts as authenticated only if TLS is off and anonymous clients are
  /// allowed. A local connection never uses TLS.
  [[nodiscard]] ClientIdentity admit(const ClientOrigin& origin, bool is_local) const;
  /// Authenticates a client by its certificate, if possible. Call when the TLS handshake of connection `id` is
  /// complete.
  void finish_handshake(ClientIdentity& client, io::ConnectionId id);
  /// Returns true if the client has authenticated with `token`, or with its certificate if `token` is empty.
  [[nodiscard]] static bool is_authenticated_by(const ClientIdentity& client, std::string_view token);
  /// Sets the connection's principal from `token`, or from its certificate if `token` is empty. A client with neither
  /// is anonymous, if that is allowed. Any outcome but `accepted` leaves the connection unchanged. After `pending`,
  /// call again with the same token once next_verified() has returned the connection.
  [[nodiscard]] Authentication authenticate(ClientIdentity& client, std::string_view token);
  /// Gives a connection the credential that it had before an upgrade. Returns false if that is no longer valid.
  [[nodiscard]] bool restore(ClientIdentity& client, const SavedIdentity& saved);
  /// Makes the connection unauthenticated.
  void sign_out(ClientIdentity& client);
  /// Drops all references to a connection that is closing.
  void forget(ClientIdentity& client);

  /// The next three functions require this.
  [[nodiscard]] bool takes_signed_tokens() const { return tokens_.has_value(); }
  /// Returns a connection whose token has expired, or null. The caller must call sign_out() or forget() for it. Call
  /// this function first in each poll, because it also sets the time for authenticate() and restore().
  [[nodiscard]] ClientIdentity* next_expired(const Now& now);
  /// Returns a connection whose token has just been verified, or null. Call follow_credentials() afterwards, because
  /// the verifier may have used newer keys.
  [[nodiscard]] ClientIdentity* next_verified() { return tokens_->next_verified(); }
  /// Passes waiting tokens to the verifier, and returns their number.
  int submit_tokens() { return tokens_->submit(); }
  /// Thread-safe.
  [[nodiscard]] bool has_verified_tokens() const { return tokens_ && tokens_->has_results(); }

  /// Switches to the latest credentials and keys, and returns true if they have changed. The caller must then
  /// close each connection for which is_revoked() is true.
  bool follow_credentials();
  /// Returns true if the credentials have changed, a token has expired, or tokens wait for a poll.
  [[nodiscard]] bool has_work(const Now& now) const {
    if (access_ == nullptr) return false;
    return !access_->is_current(table_.get()) || have_blocks_changed() || (tokens_ && token_wait_ns(now) == 0);
  }
  /// Returns the monotonic time by which an idle thread must poll again.
  [[nodiscard]] std::int64_t deadline_ns(const Now& now) const {
    return has_credentials() ? now.steady_ns + (tokens_ ? token_wait_ns(now) : check_interval_ns) : INT64_MAX;
  }
  [[nodiscard]] bool is_revoked(const ClientIdentity& client) const;

  [[nodiscard]] bool have_blocks_changed() const {
    return blocks_ != nullptr && blocks_->version() != blocked_version_;
  }
  /// Switches to the latest set of blocked principals. Requires have_blocks_changed(). The caller must then close
  /// their connections.
  void follow_blocks();
  [[nodiscard]] bool is_blocked(Principal principal) const;

 private:
  static constexpr std::int64_t check_interval_ns = std::chrono::nanoseconds(ClientAccess::check_interval).count();

  [[nodiscard]] std::optional<Principal> find(const std::string& credential) const;
  Authentication identify(ClientIdentity& client, const std::string& credential);
  [[nodiscard]] Authentication verify(ClientIdentity& client, std::string_view token);
  [[nodiscard]] Authentication accept_signed(ClientIdentity& client, std::string_view key, Principal principal,
                                             std::int64_t expiry_ns);
  void set_expiry(ClientIdentity& client, std::int64_t expiry_ns);
  [[nodiscard]] std::int64_t token_wait_ns(const Now& now) const;

  io::Network& sockets_;
  const ClientAccess* access_;
  std::optional<io::TlsNetwork> tls_;
  /// The credentials against which all open connections were last checked.
  std::shared_ptr<const CredentialTable> table_;
  std::optional<TokenQueue> tokens_;
  /// The connections with a signed token, by the token's expiry and ClientOrigin::serial.
  std::map<std::pair<std::int64_t, std::uint64_t>, ClientIdentity*> expiries_;
  std::int64_t token_time_ns_ = 0;
  const BlockedPrincipals* blocks_ = nullptr;  // Null if all clients are anonymous.
  std::vector<Principal> blocked_;             // The sorted copy against which all open connections were last checked.
  std::uint64_t blocked_version_ = 0;
};

/// Returns the value that the journal stores instead of a session's secret. The value is a one-way hash, so a reader of
/// the journal cannot resume the session. The hash includes the principal (the client's identity), so another principal
/// cannot resume the session either.
[[nodiscard]] std::uint64_t session_verifier(Principal principal, std::uint64_t secret);

}  // namespace lockstep
