// SPDX-License-Identifier: Apache-2.0
#pragma once

/// The bearer tokens of the admin server. An operator may configure one for remote access. In addition, each server
/// generates a local token, "lockstep-SECRET@ADDRESS", and stores it in the data directory.
///
/// When a server rejects a local request, its response gives the path of the token file. The client sends the token
/// only to the ADDRESS in the token, so another user's server cannot steal a node's token by giving that path. A server
/// that takes over the address of a stopped node obtains only a token that is no longer valid. Thread-safe.

#include <string>
#include <string_view>

#include "base/error.hpp"
#include "runtime/io/network.hpp"

namespace lockstep {

inline constexpr const char* local_token_name = "admin.token";

struct LocalToken {
  std::string text;
  io::Endpoint address;  ///< The numeric address of the server that generated the token.
};

/// Returns 128 random bits in hexadecimal.
[[nodiscard]] Result<std::string> random_secret();

/// Generates a token for the server on the socket `listener`, and writes it to a new file that only its owner can read.
[[nodiscard]] Result<std::string> create_local_token(const std::string& path, int listener);

/// Reads the local token from `path`, which `server` named in its 401 response. Fails unless the token was generated
/// for an address of `server`, so that one server cannot obtain the token of another.
[[nodiscard]] Result<LocalToken> read_local_token(const std::string& path, const io::Endpoint& server);

/// Reads a token that the operator generated. Fails if it is short, or if other users can read the file.
[[nodiscard]] Result<std::string> read_admin_token(const std::string& path);

/// Returns true if the value of an Authorization header presents `token`. An empty token matches nothing.
[[nodiscard]] bool presents_token(std::string_view authorization, std::string_view token);

}  // namespace lockstep
