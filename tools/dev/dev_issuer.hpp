// SPDX-License-Identifier: Apache-2.0
#pragma once

/// Stands in for an identity provider, so that `dev --sign-in` and `dev token` need none. Its private key is the file
/// sign-in.key in the directory of `dev`. Thread-safe.

#include <cstdint>
#include <string>

#include "base/error.hpp"
#include "lockstep/address.hpp"

namespace lockstep {

/// Creates the key and its JWKS file in `directory`, unless they exist. Returns the TOML lines that make a node accept
/// the tokens.
[[nodiscard]] Result<std::string> prepare_dev_issuer(const std::string& directory);

/// Returns $DEV_DATA, or else the newest of this user's temporary directories of `dev` that has a key.
[[nodiscard]] Result<std::string> find_dev_issuer();

struct DevToken {
  std::string token;
  Principal principal = anonymous;
};
/// The principal depends only on `subject`, so it is the same in every group and in every run of `dev`.
[[nodiscard]] Result<DevToken> issue_dev_token(const std::string& directory, const std::string& subject,
                                               std::uint32_t expires_in_s);

}  // namespace lockstep
