// SPDX-License-Identifier: Apache-2.0
#include "runtime/authentication/signed_token.hpp"

#include <doctest/doctest.h>
#include <openssl/evp.h>

#include <algorithm>
#include <vector>

#include "base/testing/results.hpp"
#include "base/testing/skip.hpp"
#include "runtime/testing/token_issuer.hpp"

namespace lockstep::signed_token_test {

using nlohmann::json;
using testing::TokenIssuer;
using enum Authentication;

constexpr std::int64_t now_s = 1'800'000'000;

std::string base64url(const std::string& bytes) {
  std::string text(2 * bytes.size() + 4, '\0');
  EVP_EncodeBlock(reinterpret_cast<unsigned char*>(text.data()), reinterpret_cast<const unsigned char*>(bytes.data()),
                  static_cast<int>(bytes.size()));
  text.resize(text.find_first_of(std::string_view("=\0", 2)));
  std::ranges::replace(text, '+', '-');
  std::ranges::replace(text, '/', '_');
  return text;
}

/// Returns `object` with the members of `changes`. A null value removes a member.
json with(json object, const json& changes) {
  object.merge_patch(changes);
  return object;
}

json valid_claims() {
  return TokenIssuer::claims("alice", now_s + 1);
}

Result<std::shared_ptr<const KeySet>> parse_keys(const std::vector<json>& jwks, const char* claim = "") {
  return KeySet::parse(json_text({{"keys", jwks}}), "keys", TokenIssuer::rules(claim));
}

VerifiedToken verify(const std::vector<json>& jwks, const std::string& token, const char* claim = "",
                     const HashSecret& secret = test_hash_secret) {
  return must(parse_keys(jwks, claim))->verify(token, now_s * 1'000'000'000, secret);
}

/// Generating an RSA key is slow. This one has no `alg`, so it can sign with each RSA algorithm.
TokenIssuer rsa_issuer(const char* algorithm) {
  static const TokenIssuer generated("RS256");
  TokenIssuer issuer = generated;
  issuer.key.private_jwk = json_text(with(parse_json(issuer.key.private_jwk), {{"alg", nullptr}}));
  issuer.jwk.erase("alg");
  issuer.header["alg"] = algorithm;
  return issuer;
}

TEST_CASE("each listed algorithm is accepted, but not with other claims or another key") {
  if (!require_signed_tokens()) return report_skip("the build has no libjose");
  std::vector issuers{TokenIssuer("ES256"), TokenIssuer("ES384"), TokenIssuer("ES512")};
  for (const char* name : {"RS256", "RS384", "RS512", "PS256", "PS384", "PS512"}) issuers.push_back(rsa_issuer(name));
  for (const TokenIssuer& issuer : issuers) {
    CAPTURE(json_text(issuer.header));
    const std::string token = issuer.sign(valid_claims());
    CHECK(verify({issuer.jwk}, token).outcome == accepted);
    const std::string unsigned_part = token.substr(0, token.rfind('.') + 1);
    const std::string other = issuer.sign(with(valid_claims(), {{"sub", "bob"}}));
    CHECK(verify({issuer.jwk}, unsigned_part + other.substr(other.rfind('.') + 1)).outcome == bad_signature);
    CHECK(verify({issuer.jwk}, unsigned_part).outcome == bad_signature);
  }
  CHECK(verify({issuers[0].jwk}, TokenIssuer().sign(valid_claims())).outcome == bad_signature);
  const std::string zeros = base64url(std::string(64, '\0'));
  const std::string token = issuers[0].sign(valid_claims());
  CHECK(verify({issuers[0].jwk}, token.substr(0, token.rfind('.') + 1) + zeros).outcome == bad_signature);
}

TEST_CASE("a token cannot choose `none`, HMAC, or an algorithm that its key does not allow") {
  if (!require_signed_tokens()) return report_skip("the build has no libjose");
  const TokenIssuer rsa = rsa_issuer("RS256");
  const TokenIssuer ec;
  const json any_ec = with(ec.jwk, {{"alg", nullptr}});
  const std::string claims = json_text(valid_claims());
  for (const char* header : {R"({"alg":"none"})", R"({"alg":"None"})", R"({"alg":""})", R"({"alg":1})", "{}"})
    CHECK(verify({rsa.jwk, ec.jwk}, base64url(header) + "." + base64url(claims) + ".").outcome == wrong_algorithm);
  const json public_key_as_secret{{"kty", "oct"}, {"k", rsa.jwk["n"]}};
  const std::string hmac = must(sign_token(json_text(public_key_as_secret), R"({"alg":"HS256","kid":"one"})", claims));
  CHECK(verify({rsa.jwk}, hmac).outcome == wrong_algorithm);
  CHECK(verify({rsa.jwk}, ec.sign(valid_claims())).outcome == wrong_algorithm);
  CHECK(verify({any_ec}, rsa.sign(valid_claims())).outcome == wrong_algorithm);
  CHECK(verify({any_ec}, TokenIssuer("ES384").sign(valid_claims())).outcome == wrong_algorithm);
  CHECK(verify({with(rsa.jwk, {{"alg", "PS256"}})}, rsa.sign(valid_claims())).outcome == wrong_algorithm);
}

TEST_CASE("a token's header selects only among the keys of the file") {
  if (!require_signed_tokens()) return report_skip("the build has no libjose");
  const TokenIssuer trusted;
  TokenIssuer stranger;
  stranger.header = with(stranger.header, {{"jwk", stranger.jwk}, {"jku", "https://stranger.test"}});
  CHECK(verify({trusted.jwk}, stranger.sign(valid_claims())).outcome == bad_signature);
  TokenIssuer issuer = trusted;
  issuer.header["kid"] = "two";
  CHECK(verify({trusted.jwk}, issuer.sign(valid_claims())).outcome == unknown_key);
  issuer.header.erase("kid");
  std::vector<json> keys{stranger.jwk, stranger.jwk, stranger.jwk};
  keys.push_back(trusted.jwk);
  CHECK(verify(keys, issuer.sign(valid_claims())).outcome == accepted);
  keys.push_back(stranger.jwk);
  CHECK(verify(keys, issuer.sign(valid_claims())).outcome == ambiguous_key);
  issuer.header["crit"] = json::array({"b64"});
  CHECK(verify({trusted.jwk}, issuer.sign(valid_claims())).outcome == malformed_token);
}

TEST_CASE("the issuer, the audience and the times must be right") {
  if (!require_signed_tokens()) return report_skip("the build has no libjose");
  const TokenIssuer issuer;
  const std::pair<const char*, Authentication> rows[] = {
      {R"({"iss": "https://issuer.test/"})", wrong_issuer},
      {R"({"iss": ["https://issuer.test"]})", wrong_issuer},
      {R"({"iss": null})", wrong_issuer},
      {R"({"aud": ["shop", "bank"]})", accepted},
      {R"({"aud": ["shop", "banks"]})", wrong_audience},
      {R"({"aud": "shop"})", wrong_audience},
      {R"({"aud": null})", wrong_audience},
      {R"({"aud": null, "client_id": "bank"})", accepted},
      {R"({"aud": null, "azp": "bank"})", accepted},
      {R"({"aud": null, "client_id": "shop", "azp": "bank"})", wrong_audience},
      {R"({"aud": "shop", "client_id": "bank", "azp": "bank"})", wrong_audience},
      {R"({"exp": 1800000000})", expired},
      {R"({"exp": 1800000000.5})", accepted},
      {R"({"exp": -1e300})", expired},
      {R"({"exp": 1e300})", accepted},
      {R"({"exp": "1900000000"})", no_expiry},
      {R"({"exp": null})", no_expiry},
      {R"({"nbf": 1800000060, "iat": 1800000060})", accepted},
      {R"({"nbf": 1800000061})", not_yet_valid},
      {R"({"iat": 1800000061})", not_yet_valid},
      {R"({"nbf": "0"})", not_yet_valid},
      {R"({"sub": ""})", no_principal},
      {R"({"sub": 7})", no_principal},
      {R"({"sub": "alice\u0000"})", malformed_token},
  };
  for (const auto& row : rows) {
    CAPTURE(std::string(row.first));
    CHECK(verify({issuer.jwk}, issuer.sign(with(valid_claims(), parse_json(row.first)))).outcome == row.second);
  }
  CHECK(verify({issuer.jwk}, issuer.sign(valid_claims())).expiry_ns == (now_s + 1) * 1'000'000'000);
}

TEST_CASE("a token that is ambiguous, too large or too deep is malformed") {
  if (!require_signed_tokens()) return report_skip("the build has no libjose");
  const TokenIssuer issuer;
  const std::string valid = issuer.sign(valid_claims());
  const auto with_member = [&](const std::string& member) {
    const std::string claims = "{" + member + "," + json_text(valid_claims()).substr(1);
    return must(sign_token(issuer.key.private_jwk, json_text(issuer.header), claims));
  };
  CHECK(verify({issuer.jwk}, with_member(R"("x":[[]])")).outcome == accepted);
  for (const std::string& token :
       {std::string(), std::string(".."), valid + ".", valid + "=", valid + '\0', with_member(R"("sub":"bob")"),
        with_member(R"("x":)" + std::string(3000, '[') + std::string(3000, ']')),
        with_member(R"("x":")" + std::string(max_signed_token_bytes, 'x') + '"')})
    CHECK(verify({issuer.jwk}, token).outcome == malformed_token);
}

TEST_CASE("a numeric claim gives a principal above those of the credentials file") {
  if (!require_signed_tokens()) return report_skip("the build has no libjose");
  const TokenIssuer issuer;
  const auto verify_claim = [&](const char* value) {
    const std::string token = issuer.sign(with(valid_claims(), {{"uid", parse_json(value)}}));
    return verify({issuer.jwk}, token, "uid", unknown_hash_secret);
  };
  CHECK(verify_claim("0").principal == 1'000'000'000'000);
  CHECK(verify_claim("42").principal == 1'000'000'000'042);
  CHECK(verify_claim(R"("42")").principal == 1'000'000'000'042);
  CHECK(verify_claim("9000000000000000000").principal == 9'000'001'000'000'000'000U);
  // The last value plus 10^12 would wrap around to 7.
  for (const char* value :
       {"null", "-1", "4.5", "true", R"("042")", R"("")", "9000000000000000001", R"("18446743073709551623")"})
    CHECK(verify_claim(value).outcome == no_principal);
}

TEST_CASE("a hashed principal is stable, and depends on the subject and the hash secret but not on the key") {
  if (!require_signed_tokens()) return report_skip("the build has no libjose");
  const auto verify_subject = [](const char* subject, const HashSecret& secret) {
    const TokenIssuer issuer;
    return verify({issuer.jwk}, issuer.sign(with(valid_claims(), {{"sub", subject}})), "", secret);
  };
  constexpr Principal alice = 13825481457602667262U;
  CHECK(verify_subject("alice", test_hash_secret).principal == alice);
  for (const VerifiedToken& other : {verify_subject("bob", test_hash_secret), verify_subject("alice", {1, 2})}) {
    CHECK(other.principal != alice);
    CHECK(other.principal >= first_hashed_principal);
  }
  CHECK(verify_subject("alice", unknown_hash_secret).outcome == no_hash_secret);
}

TEST_CASE("only the strong public signing keys of a JWKS file are used, and the others are skipped") {
  if (!require_signed_tokens()) return report_skip("the build has no libjose");
  const TokenIssuer ec;
  const TokenIssuer rsa = rsa_issuer("RS256");
  const auto check_skipped = [&](const json& jwk, const char* text) {
    const auto keys = must(parse_keys({ec.jwk, jwk}));
    CHECK(keys->size() == 1);
    CHECK(keys->skipped().at(0).contains(text));
    check_error(parse_keys({jwk}), ErrorCode::usage, "none of its keys");
  };
  check_skipped(with(rsa.jwk, {{"n", base64url(std::string(128, '\xff'))}}), "key 2 must have 2,048");
  check_skipped(with(rsa.jwk, {{"n", base64url('\x7f' + std::string(255, '\xff'))}}), "key 2 must have 2,048");
  check_skipped(with(rsa.jwk, {{"e", "AQ"}}), "exponent");
  check_skipped(with(ec.jwk, {{"y", ec.jwk["x"]}}), "not a valid public key");
  check_skipped(7, "not for signatures");
  check_skipped(parse_json(ec.key.private_jwk), "private");
  check_skipped({{"kty", "oct"}, {"k", "AAAA"}}, "symmetric");
  for (const char* purpose : {R"({"use": "enc"})", R"({"key_ops": ["encrypt"]})", R"({"alg": "RSA-OAEP"})"}) {
    const json other = with(rsa.jwk, parse_json(purpose));
    CHECK(must(parse_keys({other, ec.jwk}))->skipped().size() == 1);
    CHECK(verify({other, ec.jwk}, rsa.sign(valid_claims())).outcome == wrong_algorithm);
    check_error(parse_keys({other}), ErrorCode::usage, "none of its keys");
  }
  check_error(KeySet::parse("{", "keys", TokenIssuer::rules()), ErrorCode::usage, "must be a JSON object");
  CHECK(verify({}, ec.sign(valid_claims())).outcome == unknown_key);
}

TEST_CASE("a token needs one of several audiences, in the claim that the rules name") {
  if (!require_signed_tokens()) return report_skip("the build has no libjose");
  const TokenIssuer issuer;
  const TokenRules rules{.issuer = issuer.rules().issuer, .audience = "web, ios bank,", .audience_claim = "azp"};
  const auto keys = must(KeySet::parse(issuer.jwks(), "keys", rules));
  const auto outcome = [&](const json& client) {
    return keys->verify(issuer.sign(with(valid_claims(), {{"azp", client}})), 0, test_hash_secret).outcome;
  };
  for (const char* client : {"web", "ios", "bank", "web, ios bank,"}) CHECK(outcome(client) == accepted);
  for (const char* client : {"", "we", "web,"}) CHECK(outcome(client) == wrong_audience);
  CHECK(outcome(nullptr) == wrong_audience);
}

TEST_CASE("a key is unknown only while the same token may still become valid") {
  if (!require_signed_tokens()) return report_skip("the build has no libjose");
  TokenIssuer issuer;
  const TokenIssuer other("ES256", "two");
  std::shared_ptr<const KeySet> keys;
  const auto outcome_with = [&](const std::vector<json>& jwks) {
    keys = must(KeySet::parse(json_text({{"keys", jwks}}), "keys", issuer.rules(), keys.get()));
    return keys->verify(issuer.sign(valid_claims()), 0, test_hash_secret).outcome;
  };
  CHECK(outcome_with({other.jwk}) == unknown_key);
  CHECK(verify({other.jwk}, issuer.sign(issuer.claims("alice", now_s))).outcome == expired);
  CHECK(outcome_with({with(other.jwk, {{"kid", nullptr}})}) == unknown_key);
  const auto aged = [&](int age_s) { return issuer.sign(with(valid_claims(), {{"iat", now_s - age_s}})); };
  CHECK(verify({other.jwk}, aged(60)).outcome == unknown_key);
  CHECK(verify({other.jwk}, aged(61)).outcome == removed_key);
  CHECK(verify({}, aged(61)).outcome == unknown_key);
  CHECK(outcome_with({other.jwk, with(issuer.jwk, {{"use", "enc"}})}) == wrong_algorithm);
  CHECK(outcome_with({other.jwk, issuer.jwk}) == accepted);
  CHECK(outcome_with({other.jwk}) == removed_key);
  CHECK(outcome_with({}) == removed_key);
  CHECK(outcome_with({issuer.jwk}) == accepted);
  CHECK(outcome_with({parse_json(issuer.key.private_jwk)}) == removed_key);
  issuer.header.erase("kid");
  CHECK(outcome_with({other.jwk}) == unknown_key);
}

}  // namespace lockstep::signed_token_test
