// SPDX-License-Identifier: Apache-2.0
// Replaces signed_token.cpp in a build without libjose.
#include "runtime/authentication/signed_token.hpp"

namespace lockstep {

Result<void> require_signed_tokens() {
  return fail(ErrorCode::usage,
              "this build cannot use signed tokens, because it has no libjose; install libjose-dev and build lockstep "
              "again");
}

Result<std::shared_ptr<const KeySet>> KeySet::parse(std::string_view, const std::string&, const TokenRules&,
                                                    const KeySet*) {
  return std::unexpected(require_signed_tokens().error());
}

std::optional<std::string> claimed_issuer(std::string_view) {
  return std::nullopt;
}

Result<SigningKey> generate_signing_key(const char*) {
  return std::unexpected(require_signed_tokens().error());
}

Result<std::string> sign_token(std::string_view, std::string_view, std::string_view) {
  return std::unexpected(require_signed_tokens().error());
}

}  // namespace lockstep
