// SPDX-License-Identifier: Apache-2.0
#pragma once

/// Issues signed tokens with a new key. Requires a build with libjose. Thread-safe.

#include <string>
#include <utility>

#include "base/json_text.hpp"
#include "runtime/authentication/signed_token.hpp"

namespace lockstep::testing {

struct TokenIssuer {
  explicit TokenIssuer(const char* algorithm = "ES256", const char* key_id = "one")
      : key(generate_signing_key(algorithm).value()),
        jwk(parse_json(key.public_jwk)),
        header{{"alg", algorithm}, {"kid", key_id}} {
    jwk["kid"] = key_id;
  }

  [[nodiscard]] static TokenRules rules(std::string principal_claim = "") {
    return {"https://issuer.test", "bank", std::move(principal_claim)};
  }
  [[nodiscard]] static nlohmann::json claims(const std::string& subject, double expiry_s) {
    return {{"iss", rules().issuer}, {"aud", rules().audience}, {"sub", subject}, {"exp", expiry_s}};
  }
  [[nodiscard]] std::string jwks() const { return json_text({{"keys", nlohmann::json::array({jwk})}}); }
  [[nodiscard]] std::string sign(const nlohmann::json& claims) const {
    return sign_token(key.private_jwk, json_text(header), json_text(claims)).value();
  }

  SigningKey key;
  nlohmann::json jwk;  ///< The public key.
  nlohmann::json header;
};

}  // namespace lockstep::testing
