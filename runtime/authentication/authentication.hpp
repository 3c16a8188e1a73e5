// SPDX-License-Identifier: Apache-2.0
#pragma once

/// The outcomes of an attempt to authenticate, and the errors that report them to a client. Thread-safe.

#include <cstddef>
#include <cstdint>
#include <iterator>
#include <string_view>
#include <utility>

#include "lockstep/wire.hpp"

namespace lockstep {

enum class Authentication : std::uint8_t {
  pending,  ///< Another thread is verifying the token. The codec must return Consumed::Then::wait_token.
  unknown_credential,
  blocked,  ///< The credential is valid, but an operator has blocked its principal.
  // The verification of a signed token has one of the following outcomes.
  accepted,
  malformed_token,
  wrong_algorithm,
  unknown_key,  ///< The same token may be valid later, or at another member.
  removed_key,  ///< The client needs a new token.
  ambiguous_key,
  bad_signature,
  wrong_issuer,
  wrong_audience,
  no_expiry,
  expired,
  not_yet_valid,
  no_principal,
  no_hash_secret,
};

struct AuthenticationReport {
  std::string_view label;  ///< For the metrics.
  std::string_view text;   ///< For the client. It never quotes the token or the node's settings.
  wire::WireError error = wire::WireError::unauthenticated;
};

/// Indexed by Authentication.
inline constexpr AuthenticationReport authentication_reports[] = {
    {"pending", ""},
    {"unknown_credential",
     "authentication failed; present a token or client certificate that is in the node's credentials file, or a signed "
     "token if the node has a JWKS file"},
    {"blocked", "an operator has blocked this principal; ask the operator to unblock it"},
    {"accepted", ""},
    {"malformed", "authentication failed: the token is not a signed JWT of at most 16 KiB without a `crit` header"},
    {"algorithm", "authentication failed: the token's algorithm or key is not supported, or they do not match"},
    {"unknown_key",
     "the token's key ID (`kid`) does not identify a key that this node has yet; try again, or try another member",
     wire::WireError::overload},
    {"removed_key",
     "the token's key ID (`kid`) does not identify a current key of its issuer; connect again with a new token",
     wire::WireError::token_expired},
    {"ambiguous_key", "authentication failed: more than four keys fit the token; the issuer must name one in `kid`"},
    {"signature", "authentication failed: the token's signature is invalid"},
    {"issuer", "authentication failed: the token's issuer (`iss`) is not one that the node accepts (--token-issuer)"},
    {"audience", "authentication failed: the token's audience is not one that the node accepts (--token-audience)"},
    {"no_expiry", "authentication failed: the token has no expiry time (`exp`)"},
    {"expired", "the token has expired; connect again with a new token", wire::WireError::token_expired},
    {"not_yet_valid", "authentication failed: the token is not valid yet (`nbf` or `iat`); check the issuer's clock"},
    {"principal",
     "authentication failed: the token has no subject (`sub`), or the claim that --token-principal-claim names is not "
     "an integer from 0 to 9e18"},
    {"not_joined", "this node has not joined a cluster yet; try another member", wire::WireError::overload},
};
inline constexpr std::size_t authentication_count = std::size(authentication_reports);
static_assert(authentication_count == std::to_underlying(Authentication::no_hash_secret) + 1U);

[[nodiscard]] constexpr const AuthenticationReport& report_of(Authentication outcome) {
  return authentication_reports[std::to_underlying(outcome)];
}

}  // namespace lockstep
