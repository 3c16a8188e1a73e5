// SPDX-License-Identifier: Apache-2.0
#pragma once

/// The credentials file maps tokens and client certificates to principals, which are numeric client identities. It
/// contains SHA-256 hashes and no secrets:
///
///     # PRINCIPAL KIND:HASH LABEL
///     7 token:9f86d081884c7d659a2feaa0c55ad015a3bf4f1b2b0b822cd15d6c15b0f00a08 web shop
///
/// KIND is `token` or `certificate`, and the label is optional. The operators file has a name in place of the
/// principal, and roles before the label. No line is valid in both files.
///
///     alice token:60303ae22b998861bce3b28f33eec1be758a213c86c93c076dbe9f558c11c752 watch,read laptop
///
/// All functions are thread-safe.

#include <array>
#include <cstddef>
#include <string>
#include <string_view>
#include <vector>

#include "base/error.hpp"
#include "lockstep/address.hpp"
#include "runtime/authentication/operator_roles.hpp"

namespace lockstep {

struct Credential {
  Principal principal = anonymous;
  std::string id;  ///< KIND:HASH.
  std::string label;
  std::size_t line = 0;  ///< Line number in the file, from 1.
  Operator holder = {};  ///< Only in an operators file, where `principal` is anonymous.

  [[nodiscard]] bool is_certificate() const { return id.starts_with("certificate:"); }
};

[[nodiscard]] std::array<unsigned char, 32> sha256(std::string_view bytes);
/// These functions return the Credential::id of a token, or of a certificate in DER format.
[[nodiscard]] std::string token_id(std::string_view token);
[[nodiscard]] std::string certificate_id(std::string_view der);

/// Returns the file's text. Fails unless it is a regular file of at most 64 MiB that is not world-writable.
[[nodiscard]] Result<std::string> read_credentials_file(const std::string& path);
/// Like read_credentials_file(), for a JWKS file of at most 1 MiB.
[[nodiscard]] Result<std::string> read_jwks_file(const std::string& path);
/// Replaces a JWKS file atomically and durably.
[[nodiscard]] Result<void> write_jwks_file(const std::string& path, std::string_view text);

enum class CredentialHolders : bool { clients, operators };
/// Returns whose credentials a file has, according to the first one. An empty file counts as one of clients.
[[nodiscard]] CredentialHolders holders_of(const std::string& text);
/// Fails if the name or the roles are invalid. The error quotes neither.
[[nodiscard]] Result<Operator> parse_operator(std::string_view name, std::string_view roles);
/// Parses the text of the file `path`. An error never quotes the text, because a user may have pasted a token into it.
[[nodiscard]] Result<std::vector<Credential>> parse_credentials(const std::string& text, const std::string& path,
                                                                CredentialHolders holders = CredentialHolders::clients);

}  // namespace lockstep
