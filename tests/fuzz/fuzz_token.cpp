// SPDX-License-Identifier: Apache-2.0
// libFuzzer target for signed tokens and JWKS files.
#include <string_view>

#include "lockstep/detail/assert.hpp"
#include "runtime/testing/token_issuer.hpp"
#include "tests/fuzz/fuzzer.hpp"

namespace {

using namespace lockstep;
using testing::TokenIssuer;

constexpr std::int64_t now_s = 1'800'000'000;

/// Random bytes are rarely valid, so this treats them as edits: a 16-bit offset and the byte to store there.
std::string edited(std::string text, std::string_view edits) {
  for (; edits.size() >= 3; edits.remove_prefix(3)) {
    const std::size_t offset = static_cast<std::uint8_t>(edits[0]) + 256U * static_cast<std::uint8_t>(edits[1]);
    text[offset % text.size()] = edits[2];
  }
  return text;
}

bool accepts(const KeySet& keys, std::string_view token) {
  const VerifiedToken verified = keys.verify(token, now_s * 1'000'000'000, test_hash_secret);
  const std::optional<std::string> issuer = claimed_issuer(token);
  if (verified.outcome != Authentication::accepted) return false;
  LOCKSTEP_ASSERT(issuer == TokenIssuer::rules().issuer, "a token must select the keys that accept it");
  LOCKSTEP_ASSERT(verified.principal >= first_user, "a token must not get a listed principal");
  LOCKSTEP_ASSERT(verified.expiry_ns > now_s * 1'000'000'000, "an accepted token must not have expired");
  return true;
}

}  // namespace

void fuzz(const std::uint8_t* bytes, std::size_t size) {
  static const TokenIssuer issuers[] = {TokenIssuer("ES256", "ec"), TokenIssuer("RS256", "rsa")};
  static const std::string jwks = json_text({{"keys", nlohmann::json::array({issuers[0].jwk, issuers[1].jwk})}});
  static const std::shared_ptr<const KeySet> key_sets[] = {KeySet::parse(jwks, "", TokenIssuer::rules()).value(),
                                                           KeySet::parse(jwks, "", TokenIssuer::rules("sub")).value()};
  static const nlohmann::json claims = TokenIssuer::claims("42", now_s + 1);
  static const std::string tokens[] = {issuers[0].sign(claims), issuers[1].sign(claims)};
  if (size == 0) return;
  const std::string_view input(reinterpret_cast<const char*>(bytes) + 1, size - 1);
  const KeySet& keys = *key_sets[bytes[0] & 1U];
  const std::string& valid = tokens[(bytes[0] >> 1U) & 1U];
  const auto mutate = [&](const std::string& text) {
    return (bytes[0] & 4U) != 0 ? edited(text, input) : std::string(input);
  };
  const auto try_signed = [&](const std::string& header, const std::string& payload) {
    if (const auto token = sign_token(issuers[0].key.private_jwk, header, payload)) accepts(keys, *token);
  };
  switch ((bytes[0] >> 3U) % 4) {
    case 0:
      LOCKSTEP_ASSERT(accepts(keys, mutate(valid)) == (mutate(valid) == valid), "only the signed token must be valid");
      return;
    case 1:
      return try_signed(mutate(json_text(issuers[0].header)), json_text(claims));
    case 2:
      return try_signed(json_text(issuers[0].header), mutate(json_text(claims)));
    default:
      if (const auto parsed = KeySet::parse(mutate(jwks), "", TokenIssuer::rules())) accepts(**parsed, valid);
  }
}
