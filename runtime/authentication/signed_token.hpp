// SPDX-License-Identifier: Apache-2.0
#pragma once

/// Verifies signed tokens (JWTs, RFC 7519) with the public keys of a JWKS file (RFC 7517), following RFC 8725.
/// libjose checks the signatures. A build without that library has signed_token_unsupported.cpp instead.
///
/// Each issuer has its own KeySet, which accepts only tokens that name that issuer. A token only selects among those
/// keys. Its `jwk`, `jku`, `x5u` and `x5c` headers are never read.
///
/// Principals come from disjoint ranges, so a token's principal never equals one of the credentials file:
///
///     0            anonymous
///     1 ...        the credentials file, on a node with a JWKS file
///     10^12 ...    10^12 + a numeric claim, which only one of a node's issuers may use
///     2^63 ...     a keyed hash of the issuer and the subject
///
/// All functions are thread-safe.

#include <array>
#include <cstddef>
#include <cstdint>
#include <expected>
#include <memory>
#include <optional>
#include <string>
#include <string_view>
#include <vector>

#include "base/error.hpp"
#include "lockstep/address.hpp"
#include "lockstep/detail/siphash.hpp"
#include "runtime/authentication/authentication.hpp"

namespace lockstep {

inline constexpr std::uint64_t max_principal_claim = 9'000'000'000'000'000'000U;
inline constexpr Principal first_hashed_principal = Principal{1} << 63U;
static_assert(first_user + max_principal_claim < first_hashed_principal);

inline constexpr std::size_t max_signed_token_bytes = 16U << 10U;

struct TokenRules {
  std::string issuer;
  std::string audience;              ///< One or more values, separated by spaces or commas.
  std::string principal_claim = {};  ///< If empty, the principal is a hash of the issuer and the subject.
  std::string audience_claim = {};   ///< If empty, the first of `aud`, `client_id` and `azp` that the token has.

  bool operator==(const TokenRules&) const = default;
};

struct TrustedIssuer {
  std::string jwks;  ///< The path or the HTTPS URL of its keys.
  TokenRules rules;

  [[nodiscard]] bool has_url() const { return jwks.starts_with("https://"); }
};

/// A hash of a public key, of the algorithms that it allows and of the TokenRules, in hex.
using KeyFingerprint = std::array<char, 64>;

/// Trivially copyable, because it crosses a ring. The fields after `outcome` are valid only if that is `accepted`.
struct VerifiedToken {
  Authentication outcome = Authentication::malformed_token;
  Principal principal = anonymous;
  std::int64_t expiry_ns = 0;  ///< The first Unix time at which the token is invalid. Positive.
  KeyFingerprint key = {};
};

/// The keys of one version of a JWKS file, and the rules that a token must meet. Immutable.
class KeySet {
 public:
  /// Parses the text of the file or URL `path`. Skips the keys that are private, weak, invalid or meant for another
  /// purpose. `previous` is the set that the result replaces, or null. It lets verify() tell a removed key from an
  /// unknown one. Fails if all keys are skipped, unless that would keep the keys of `previous` in use. An error never
  /// quotes the text.
  [[nodiscard]] static Result<std::shared_ptr<const KeySet>> parse(std::string_view text, const std::string& path,
                                                                   const TokenRules& rules,
                                                                   const KeySet* previous = nullptr);
  virtual ~KeySet() = default;

  [[nodiscard]] virtual std::size_t size() const = 0;
  /// Returns the `kid` of each key, which is "" if the key has none.
  [[nodiscard]] virtual std::vector<std::string> ids() const = 0;
  /// Returns the reason for each skipped key, such as "key 2 is not a valid public key".
  [[nodiscard]] virtual const std::vector<std::string>& skipped() const = 0;
  [[nodiscard]] virtual bool contains(std::string_view fingerprint) const = 0;
  /// Checks `token` at the Unix time `now_ns`, which can take milliseconds. `hash_secret` is Genesis::hash_secret. It
  /// keys the hash of the subject, so that nobody can search for a subject that has another user's principal.
  [[nodiscard]] virtual VerifiedToken verify(std::string_view token, std::int64_t now_ns,
                                             const HashSecret& hash_secret) const = 0;
  /// Returns the principal that verify() gives a user. `subject` is the value of TokenRules::principal_claim, or else
  /// of `sub`. Fails with no_principal or no_hash_secret.
  [[nodiscard]] virtual std::expected<Principal, Authentication> principal_of(std::string_view subject,
                                                                              const HashSecret& hash_secret) const = 0;
};

/// Returns the unverified `iss` claim, which selects the KeySet. Returns nullopt if the token is malformed.
[[nodiscard]] std::optional<std::string> claimed_issuer(std::string_view token);

/// Fails if this build has no libjose. The other functions then fail in the same way.
[[nodiscard]] Result<void> require_signed_tokens();

// The `dev` command and the tests issue tokens. All arguments and results but the token are JSON text.

struct SigningKey {
  std::string private_jwk;
  std::string public_jwk;
};
/// Generates a key for an algorithm such as "ES256".
[[nodiscard]] Result<SigningKey> generate_signing_key(const char* algorithm);
/// Returns a token in compact form. `header` must name the key's algorithm.
[[nodiscard]] Result<std::string> sign_token(std::string_view private_jwk, std::string_view header,
                                             std::string_view claims);

}  // namespace lockstep
