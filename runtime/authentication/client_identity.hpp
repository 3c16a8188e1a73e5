// SPDX-License-Identifier: Apache-2.0
#pragma once

/// Tells who is at the other end of one connection. Only the Authenticator changes it. Client I/O thread only.

#include <cstdint>
#include <string>
#include <utility>

#include "lockstep/address.hpp"
#include "runtime/core/principals.hpp"

namespace lockstep {

enum class TlsState : std::uint8_t { off, handshaking, established };

/// What is known about a connection as soon as it is accepted.
struct ClientOrigin {
  std::uint32_t slot = 0;    ///< The connection's place in its thread's ConnectionTable.
  std::uint64_t serial = 0;  ///< Higher for a newer connection of the thread.
  std::uint64_t source = 0;  ///< Hash of the address_group() of the client's IP address.
};

/// Identifies those connections that count as one client: a principal, or else an anonymous client's address.
using ClientKey = std::pair<Principal, std::uint64_t>;

/// What an identity keeps across an upgrade.
struct SavedIdentity {
  std::string credential;
  Principal principal = anonymous;  ///< Used only with a signed token.
  std::int64_t token_expiry_ns = 0;
};

class ClientIdentity {
 public:
  /// Creates the identity of a client that has not authenticated.
  explicit ClientIdentity(const ClientOrigin& origin = {}) : origin_(origin) {}
  /// Creates the identity of a client that needs no credential to be `principal`. For tests.
  ClientIdentity(const ClientOrigin& origin, Principal principal)
      : principal_(principal), is_authenticated_(true), origin_(origin) {}

  [[nodiscard]] const ClientOrigin& origin() const { return origin_; }
  [[nodiscard]] Principal principal() const { return principal_; }
  /// Returns true if the client may send requests, possibly as `anonymous`.
  [[nodiscard]] bool is_authenticated() const { return is_authenticated_; }
  [[nodiscard]] TlsState tls() const { return tls_; }
  [[nodiscard]] bool uses_tls() const { return tls_ != TlsState::off; }

  [[nodiscard]] ClientKey key() const {
    const bool is_named = is_authenticated_ && principal_ != anonymous;
    return is_named ? ClientKey(principal_, 0) : ClientKey(anonymous, origin_.source);
  }
  /// Returns true for a principal of the credentials file, which may use the reserve of each shared resource.
  [[nodiscard]] bool is_reserved() const { return is_authenticated_ && has_reserve(principal_); }

  [[nodiscard]] SavedIdentity save() const { return {credential_, principal_, token_expiry_ns_}; }

 private:
  friend class Authenticator;

  Principal principal_ = anonymous;
  bool is_authenticated_ = false;
  TlsState tls_ = TlsState::off;
  ClientOrigin origin_;
  std::int64_t token_expiry_ns_ = 0;  // Unix time at which the client's signed token expires, or 0 if it has none.
  // The Credential::id that authenticated the client, the KeyFingerprint of its signed token, or empty.
  std::string credential_;
  std::string certificate_;  // The Credential::id of the client's certificate, or empty.
  std::string token_;        // The last accepted token. If the client repeats it, it need not be hashed and looked up.
};

}  // namespace lockstep
