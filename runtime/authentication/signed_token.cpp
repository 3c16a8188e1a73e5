// SPDX-License-Identifier: Apache-2.0
#include "runtime/authentication/signed_token.hpp"

#include <fmt/format.h>
#include <jansson.h>
#include <openssl/bn.h>
#include <openssl/core_names.h>
#include <openssl/ec.h>
#include <openssl/err.h>
#include <openssl/evp.h>
#include <openssl/hmac.h>

extern "C" {
#include <jose/b64.h>
#include <jose/jwk.h>
#include <jose/jws.h>
#include <jose/openssl.h>
}

#include <algorithm>
#include <cstring>
#include <optional>
#include <set>
#include <sstream>
#include <utility>
#include <vector>

#include "base/text.hpp"
#include "lockstep/detail/assert.hpp"
#include "runtime/authentication/credentials_file.hpp"

namespace lockstep {
namespace {

constexpr std::size_t max_keys = 100;
/// Limits the signature checks for one token. A token without a key ID is rejected if more keys fit its algorithm.
constexpr std::size_t max_keys_tried = 4;
/// How far the issuer's clock may be ahead. It applies to `nbf` and `iat`, but not to `exp`.
constexpr std::int64_t leeway_ns = 60'000'000'000;

struct Algorithm {
  std::string_view name;
  std::string_view key_type;
  std::string_view curve = {};
};
/// No HMAC, whose key would let every node issue tokens, and no "none". If libjose is too old for ES256K, it
/// rejects the keys of that curve.
constexpr Algorithm algorithms[] = {{"RS256", "RSA"},         {"RS384", "RSA"},
                                    {"RS512", "RSA"},         {"PS256", "RSA"},
                                    {"PS384", "RSA"},         {"PS512", "RSA"},
                                    {"ES256", "EC", "P-256"}, {"ES384", "EC", "P-384"},
                                    {"ES512", "EC", "P-521"}, {"ES256K", "EC", "secp256k1"}};

struct ReleaseJson {
  void operator()(json_t* value) const { json_decref(value); }
};
/// libjose reads JSON with Jansson. Using the same parser here ensures that both see the same header.
using Json = std::unique_ptr<json_t, ReleaseJson>;

/// Returns null unless `text` is an object without duplicate names. Jansson limits the nesting to 2,048 levels.
Json parse_object(std::string_view text) {
  Json value(json_loadb(text.data(), text.size(), JSON_REJECT_DUPLICATES, nullptr));
  return json_is_object(value.get()) ? std::move(value) : nullptr;
}

/// Parses a part of a token.
Json decode_object(std::string_view base64) {
  std::string text(base64.size(), '\0');
  const std::size_t bytes = jose_b64_dec_buf(base64.data(), base64.size(), text.data(), text.size());
  return bytes > text.size() ? nullptr : parse_object(std::string_view(text).substr(0, bytes));
}

/// Returns "" unless `value` is a string.
std::string_view string_of(const json_t* value) {
  return json_is_string(value) ? std::string_view(json_string_value(value), json_string_length(value)) : "";
}

std::string_view string_at(const Json& object, const char* name) {
  return string_of(json_object_get(object.get(), name));
}

bool has_member(const Json& object, const char* name) {
  return json_object_get(object.get(), name) != nullptr;
}

/// Returns true if `value` is the string `wanted`, or an array that contains it.
bool includes_string(const json_t* value, std::string_view wanted) {
  for (std::size_t i = 0; i != json_array_size(value); ++i)
    if (string_of(json_array_get(value, i)) == wanted) return true;
  return string_of(value) == wanted;
}

std::string dump(const json_t* value) {
  constexpr std::size_t flags = JSON_COMPACT | JSON_SORT_KEYS;
  std::string text(json_dumpb(value, nullptr, 0, flags), '\0');
  json_dumpb(value, text.data(), text.size(), flags);
  return text;
}

/// The configuration for calls of libjose, which would otherwise print its errors.
class QuietJose {
 public:
  QuietJose() {
    LOCKSTEP_ASSERT(config_ != nullptr, "libjose must have memory");
    jose_cfg_set_err_func(config_, [](void*, const char*, int, std::uint64_t, const char*, va_list) {}, nullptr);
  }
  ~QuietJose() {
    jose_cfg_decref(config_);
    ERR_clear_error();
  }
  QuietJose(const QuietJose&) = delete;
  QuietJose& operator=(const QuietJose&) = delete;

  [[nodiscard]] jose_cfg_t* get() const { return config_; }

 private:
  jose_cfg_t* config_ = jose_cfg();
};

struct PublicKey {
  std::string id;
  std::vector<std::string_view> algorithms;
  Json jwk;  ///< Only the type and the numbers, so that no other member can influence libjose.
  KeyFingerprint fingerprint = {};
};

/// Returns the algorithms whose signatures the key may verify.
std::vector<std::string_view> algorithms_of(const Json& jwk) {
  if (has_member(jwk, "use") && string_at(jwk, "use") != "sig") return {};
  if (has_member(jwk, "key_ops") && !includes_string(json_object_get(jwk.get(), "key_ops"), "verify")) return {};
  std::vector<std::string_view> names;
  for (const Algorithm& algorithm : algorithms) {
    const bool is_allowed = !has_member(jwk, "alg") || string_at(jwk, "alg") == algorithm.name;
    if (is_allowed && string_at(jwk, "kty") == algorithm.key_type && string_at(jwk, "crv") == algorithm.curve)
      names.push_back(algorithm.name);
  }
  return names;
}

/// Returns why the key cannot be used, or "". The upper limits bound the time of a verification.
std::string_view defect_of(const Json& jwk) {
  const QuietJose jose;
  const std::unique_ptr<EVP_PKEY, decltype(&EVP_PKEY_free)> key(jose_openssl_jwk_to_EVP_PKEY(jose.get(), jwk.get()),
                                                                EVP_PKEY_free);
  if (key == nullptr) return "is not a valid public key";
  if (string_at(jwk, "kty") != "RSA") return "";
  const int bits = EVP_PKEY_get_bits(key.get());
  if (bits < 2048 || bits > 8192) return "must have 2,048 to 8,192 bits";
  BIGNUM* exponent = nullptr;
  const bool is_strong = EVP_PKEY_get_bn_param(key.get(), OSSL_PKEY_PARAM_RSA_E, &exponent) == 1 &&
                         BN_num_bits(exponent) <= 32 && BN_is_odd(exponent) == 1 && BN_get_word(exponent) >= 65'537;
  BN_free(exponent);
  return is_strong ? "" : "must have an odd exponent from 65,537 to 2^32";
}

PublicKey read_key(const Json& jwk, const TokenRules& rules) {
  PublicKey key{std::string(string_at(jwk, "kid")), algorithms_of(jwk), Json(json_object())};
  for (const char* name : {"kty", "crv", "x", "y", "n", "e"})
    if (has_member(jwk, name)) json_object_set(key.jwk.get(), name, json_object_get(jwk.get(), name));
  std::string all = fmt::format("{}\n{}\n{}\n{}\n{}", dump(key.jwk.get()), string_at(jwk, "alg"), rules.issuer,
                                rules.audience, rules.principal_claim);
  if (!rules.audience_claim.empty()) all += "\n" + rules.audience_claim;
  hex_bytes(sha256(all)).copy(key.fingerprint.data(), key.fingerprint.size());
  return key;
}

/// Returns why the node must not use `key`, which was read from `jwk`, or "".
std::string_view reason_to_skip(const Json& jwk, const PublicKey& key) {
  if (has_member(jwk, "d") || has_member(jwk, "k")) return "is private or symmetric";
  if (key.algorithms.empty()) return "is not for signatures with a supported algorithm";
  return defect_of(key.jwk);
}

/// The whole text is also an audience, because a provider may allow a space or a comma in one.
std::set<std::string> split_audiences(std::string text) {
  std::set<std::string> audiences{text};
  std::ranges::replace(text, ',', ' ');
  std::istringstream words(text);
  for (std::string word; words >> word;) audiences.insert(word);
  return audiences;
}

/// The three parts of a token, in base64url.
struct TokenParts {
  std::string_view header;
  std::string_view claims;
  std::string_view signature;
};

std::optional<TokenParts> split_token(std::string_view token) {
  if (token.size() > max_signed_token_bytes || std::ranges::count(token, '.') != 2) return std::nullopt;
  if (token.find_first_not_of(JOSE_B64_MAP ".") != std::string_view::npos) return std::nullopt;
  const std::size_t first = token.find('.');
  const std::size_t last = token.rfind('.');
  return TokenParts{token.substr(0, first), token.substr(first + 1, last - first - 1), token.substr(last + 1)};
}

bool is_signed_by(const TokenParts& token, const PublicKey& key) {
  const Json jws(json_pack("{s:s%, s:s%, s:s%}", "protected", token.header.data(), token.header.size(), "payload",
                           token.claims.data(), token.claims.size(), "signature", token.signature.data(),
                           token.signature.size()));
  return jws != nullptr && jose_jws_ver(QuietJose().get(), jws.get(), nullptr, key.jwk.get(), true);
}

/// Returns a claim that is a NumericDate as Unix time, or nullopt if it is absent or not a number.
std::optional<std::int64_t> time_at(const Json& claims, const char* name) {
  constexpr double max_seconds = 8e9;
  const json_t* const value = json_object_get(claims.get(), name);
  if (!json_is_number(value)) return std::nullopt;
  const double seconds = std::clamp(json_number_value(value), 0.0, max_seconds);
  const auto whole = static_cast<std::int64_t>(seconds);
  return whole * 1'000'000'000 + static_cast<std::int64_t>((seconds - static_cast<double>(whole)) * 1e9);
}

bool has_expired(const Json& claims, std::int64_t now_ns) {
  return time_at(claims, "exp").value_or(INT64_MAX) <= std::max<std::int64_t>(now_ns, 0);
}

/// Returns `anonymous` unless `text` is an integer in range. It must have no sign or leading zero, because "7" and
/// "007" may be different users.
Principal principal_of_number(std::string_view text) {
  const std::optional<std::uint64_t> number = parse_decimal<std::uint64_t>(text);
  return number && *number <= max_principal_claim ? first_user + *number : anonymous;
}

/// Actors store the result, so this function must never change. Jansson rejects a string with a NUL character.
Principal principal_of_subject(std::string_view issuer, std::string_view subject, const HashSecret& secret) {
  if (subject.empty()) return anonymous;
  const std::string text = fmt::format("lockstep principal{0}{1}{0}{2}", '\0', issuer, subject);
  unsigned char hash[EVP_MAX_MD_SIZE];
  const auto* const done = HMAC(EVP_sha256(), &secret, sizeof secret,
                                reinterpret_cast<const unsigned char*>(text.data()), text.size(), hash, nullptr);
  LOCKSTEP_ASSERT(done != nullptr, "OpenSSL must support HMAC with SHA-256");
  Principal principal = 0;
  std::memcpy(&principal, hash, sizeof principal);
  return principal | first_hashed_principal;
}

class JoseKeySet final : public KeySet {
 public:
  /// `list` is an array of keys. `previous` may be null.
  JoseKeySet(const json_t* list, const TokenRules& rules, const JoseKeySet* previous)
      : rules_(rules), audiences_(split_audiences(rules.audience)) {
    for (std::size_t i = 0; i != json_array_size(list); ++i) add_key(Json(json_incref(json_array_get(list, i))), i + 1);
    if (previous == nullptr) return;
    for (const PublicKey& key : previous->keys_) note_if_removed(key.id);
    for (const std::string& id : previous->removed_ids_) note_if_removed(id);
  }

  std::size_t size() const override { return keys_.size(); }
  std::vector<std::string> ids() const override {
    std::vector<std::string> all(keys_.size());
    std::ranges::transform(keys_, all.begin(), &PublicKey::id);
    return all;
  }
  const std::vector<std::string>& skipped() const override { return skipped_; }
  bool contains(std::string_view fingerprint) const override { return fingerprints_.contains(fingerprint); }

  VerifiedToken verify(std::string_view token, std::int64_t now_ns, const HashSecret& hash_secret) const override {
    const std::optional<TokenParts> parts = split_token(token);
    if (!parts) return {Authentication::malformed_token};
    const auto signer = find_signer(*parts);
    if (!signer && signer.error() != Authentication::unknown_key) return {signer.error()};
    const Json claims = decode_object(parts->claims);
    if (claims == nullptr) return {Authentication::malformed_token};
    if (!signer) return {outcome_of_unknown_key(claims, now_ns)};
    if (const Authentication outcome = check_claims(claims, now_ns); outcome != Authentication::accepted)
      return {outcome};
    const auto principal = principal_of(subject_of(claims), hash_secret);
    if (!principal) return {principal.error()};
    return {Authentication::accepted, *principal, *time_at(claims, "exp"), (*signer)->fingerprint};
  }

  std::expected<Principal, Authentication> principal_of(std::string_view subject,
                                                        const HashSecret& hash_secret) const override {
    const bool is_hashed = rules_.principal_claim.empty();
    if (is_hashed && hash_secret == unknown_hash_secret) return std::unexpected(Authentication::no_hash_secret);
    const Principal principal =
        is_hashed ? principal_of_subject(rules_.issuer, subject, hash_secret) : principal_of_number(subject);
    if (principal == anonymous) return std::unexpected(Authentication::no_principal);
    return principal;
  }

 private:
  void add_key(const Json& jwk, std::size_t number) {
    PublicKey key = read_key(jwk, rules_);
    if (const std::string_view reason = reason_to_skip(jwk, key); !reason.empty()) {
      skipped_.push_back(fmt::format("key {} {}", number, reason));
      if (!key.id.empty()) skipped_ids_.push_back(key.id);
      return;
    }
    fingerprints_.emplace(key.fingerprint.data(), key.fingerprint.size());
    keys_.push_back(std::move(key));
  }

  void note_if_removed(const std::string& id) {
    if (id.empty() || id.size() > max_signed_token_bytes || removed_ids_.size() == max_keys) return;
    if (std::ranges::count(keys_, id, &PublicKey::id) == 0) removed_ids_.push_back(id);
  }

  /// Matches the algorithm to the key here, because libjose 11 accepts some algorithms that a key does not allow.
  [[nodiscard]] std::expected<const PublicKey*, Authentication> find_signer(const TokenParts& token) const {
    const Json header = decode_object(token.header);
    if (header == nullptr || has_member(header, "crit")) return std::unexpected(Authentication::malformed_token);
    const std::string_view algorithm = string_at(header, "alg");
    if (std::ranges::count(algorithms, algorithm, &Algorithm::name) == 0)
      return std::unexpected(Authentication::wrong_algorithm);
    const std::string_view id = string_at(header, "kid");
    std::vector<const PublicKey*> candidates;
    for (const PublicKey& key : keys_) {
      if (!id.empty() && !key.id.empty() && id != key.id) continue;
      if (std::ranges::count(key.algorithms, algorithm) != 0) candidates.push_back(&key);
    }
    if (candidates.size() > max_keys_tried) return std::unexpected(Authentication::ambiguous_key);
    for (const PublicKey* const key : candidates)
      if (is_signed_by(token, *key)) return key;
    // Without a key ID, the token of a new key looks like a forged one.
    if (id.empty() || std::ranges::count(keys_, id, &PublicKey::id) == 0)
      return std::unexpected(outcome_of_missing_key(id));
    return std::unexpected(candidates.empty() ? Authentication::wrong_algorithm : Authentication::bad_signature);
  }

  [[nodiscard]] Authentication outcome_of_missing_key(std::string_view id) const {
    if (std::ranges::count(removed_ids_, id) != 0) return Authentication::removed_key;
    return std::ranges::count(skipped_ids_, id) != 0 ? Authentication::wrong_algorithm : Authentication::unknown_key;
  }

  /// Uses the unverified `claims` to choose an error. A client keeps its token after unknown_key, so that outcome must
  /// not last for a key that was removed before this node started.
  [[nodiscard]] Authentication outcome_of_unknown_key(const Json& claims, std::int64_t now_ns) const {
    constexpr std::int64_t max_key_delay_ns = 60'000'000'000;
    if (has_expired(claims, now_ns)) return Authentication::expired;
    const bool is_overdue = time_at(claims, "iat").value_or(INT64_MAX) < now_ns - max_key_delay_ns;
    return is_overdue && !keys_.empty() ? Authentication::removed_key : Authentication::unknown_key;
  }

  [[nodiscard]] std::string subject_of(const Json& claims) const {
    if (rules_.principal_claim.empty()) return std::string(string_at(claims, "sub"));
    const json_t* const claim = json_object_get(claims.get(), rules_.principal_claim.c_str());
    return json_is_integer(claim) ? std::to_string(json_integer_value(claim)) : std::string(string_of(claim));
  }

  /// Only one claim counts. A token whose `aud` names another service is for that service, whichever client has it.
  [[nodiscard]] const json_t* audience_of(const Json& claims) const {
    if (!rules_.audience_claim.empty()) return json_object_get(claims.get(), rules_.audience_claim.c_str());
    for (const char* name : {"aud", "client_id", "azp"})
      if (has_member(claims, name)) return json_object_get(claims.get(), name);
    return nullptr;
  }

  [[nodiscard]] Authentication check_claims(const Json& claims, std::int64_t now_ns) const {
    if (string_at(claims, "iss") != rules_.issuer) return Authentication::wrong_issuer;
    const json_t* const audience = audience_of(claims);
    if (std::ranges::none_of(audiences_, [&](const std::string& each) { return includes_string(audience, each); }))
      return Authentication::wrong_audience;
    if (!time_at(claims, "exp")) return Authentication::no_expiry;
    if (has_expired(claims, now_ns)) return Authentication::expired;
    for (const char* name : {"nbf", "iat"})
      if (has_member(claims, name) && time_at(claims, name).value_or(INT64_MAX) - leeway_ns > now_ns)
        return Authentication::not_yet_valid;
    return Authentication::accepted;
  }

  TokenRules rules_;
  std::set<std::string> audiences_;
  std::vector<PublicKey> keys_;
  std::set<std::string, std::less<>> fingerprints_;
  std::vector<std::string> skipped_;
  std::vector<std::string> skipped_ids_;
  std::vector<std::string> removed_ids_;  // The latest removals come first.
};

}  // namespace

Result<void> require_signed_tokens() {
  return {};
}

Result<std::shared_ptr<const KeySet>> KeySet::parse(std::string_view text, const std::string& path,
                                                    const TokenRules& rules, const KeySet* previous) {
  LOCKSTEP_ASSERT(!rules.issuer.empty() && !rules.audience.empty(), "a missing claim must not match the rules");
  const auto reject = [&](std::string_view why) {
    return fail(ErrorCode::usage, fmt::format("cannot use the JWKS file {}: {}", path, why));
  };
  const Json file = parse_object(text);
  const json_t* const list = json_object_get(file.get(), "keys");
  if (!json_is_array(list)) return reject("it must be a JSON object with the array \"keys\"");
  const std::size_t count = json_array_size(list);
  if (count > max_keys) return reject(fmt::format("it has more than {} keys", max_keys));
  auto keys = std::make_shared<const JoseKeySet>(list, rules, static_cast<const JoseKeySet*>(previous));
  const bool withdraws_keys = previous != nullptr && previous->size() != 0;
  if (keys->size() == 0 && count != 0 && !withdraws_keys)
    return reject(fmt::format("none of its keys is usable: {}; list a public key for one of {}",
                              keys->skipped().front(), join(algorithms, ", ", &Algorithm::name)));
  return keys;
}

std::optional<std::string> claimed_issuer(std::string_view token) {
  const std::optional<TokenParts> parts = split_token(token);
  const Json claims = parts ? decode_object(parts->claims) : nullptr;
  if (claims == nullptr) return std::nullopt;
  return std::string(string_at(claims, "iss"));
}

Result<SigningKey> generate_signing_key(const char* algorithm) {
  const QuietJose jose;
  const Json jwk(json_pack("{s:s}", "alg", algorithm));
  const bool is_generated = jose_jwk_gen(jose.get(), jwk.get());
  const std::string private_jwk = dump(jwk.get());
  if (!is_generated || !jose_jwk_pub(jose.get(), jwk.get()))
    return fail(ErrorCode::io, fmt::format("libjose cannot generate a key for {}", algorithm));
  return SigningKey{private_jwk, dump(jwk.get())};
}

Result<std::string> sign_token(std::string_view private_jwk, std::string_view header, std::string_view claims) {
  const Json jwk = parse_object(private_jwk);
  const Json jws(json_pack("{s:o}", "payload", jose_b64_enc(claims.data(), claims.size())));
  const Json signature(json_pack("{s:o}", "protected", jose_b64_enc(header.data(), header.size())));
  if (jwk == nullptr || jws == nullptr || signature == nullptr ||
      !jose_jws_sig(QuietJose().get(), jws.get(), signature.get(), jwk.get()))
    return fail(ErrorCode::usage, "cannot sign a token, because the private key is invalid");
  return fmt::format("{}.{}.{}", string_at(jws, "protected"), string_at(jws, "payload"), string_at(jws, "signature"));
}

}  // namespace lockstep
