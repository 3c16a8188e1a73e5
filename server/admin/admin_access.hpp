// SPDX-License-Identifier: Apache-2.0
#pragma once

/// Finds out who has sent a request to the admin server. SECURITY.md gives the rules and their reasons.
///
/// The configuration may name files with bearer tokens. In addition, each server generates a local token,
/// "lockstep-SECRET@ADDRESS", and stores it in the data directory.
///
/// When a server rejects a local request, its response gives the path of the token file. The client sends the token
/// only to the ADDRESS in the token, so another user's server cannot steal a node's token by giving that path. A server
/// that takes over the address of a stopped node obtains only a token that is no longer valid. Thread-safe.

#include <map>
#include <mutex>
#include <optional>
#include <string>
#include <string_view>

#include "base/error.hpp"
#include "runtime/authentication/operator_roles.hpp"
#include "runtime/io/network.hpp"
#include "server/admin/http.hpp"
#include "server/config/config.hpp"

namespace lockstep {

inline constexpr const char* local_token_name = "admin.token";

struct LocalToken {
  std::string text;
  io::Endpoint address;  ///< The numeric address of the server that generated the token.
};

/// Returns 128 random bits in hexadecimal.
[[nodiscard]] Result<std::string> random_secret();

/// Reads the local token from `path`, which `server` named in its 401 response. Fails unless the token was generated
/// for an address of `server`, so that one server cannot obtain the token of another.
[[nodiscard]] Result<LocalToken> read_local_token(const std::string& path, const io::Endpoint& server);

/// Reads a token that the operator generated. Fails if it is short, or if other users can read the file.
[[nodiscard]] Result<std::string> read_admin_token(const std::string& path);

/// Returns true if the value of an Authorization header presents `token`. An empty token matches nothing.
[[nodiscard]] bool presents_token(std::string_view authorization, std::string_view token);

/// Returns true for the web console's own files, which contain no data and need no token.
[[nodiscard]] bool is_console_file(const std::string& path);

/// Returns an error response if a web page may have caused the request. With `checks_host`, the Host header must be an
/// IP address or localhost, because DNS rebinding can make any other name refer to this server.
[[nodiscard]] std::optional<HttpResponse> reject_web_page(const HttpRequest& request, bool checks_host);

class AdminAccess {
 public:
  /// Generates the token with which clients on this host access the server on socket `listener`, and stores it in a
  /// file in `directory`.
  AdminAccess(const std::string& directory, int listener);
  ~AdminAccess();

  /// Reads the operators file and the two token files. If one is invalid, its previous content stays in use.
  [[nodiscard]] Result<void> load_tokens(const NodeConfig& config);
  /// Returns the holder of the request's token, or nobody.
  [[nodiscard]] Operator identify(const HttpRequest& request);
  /// Returns the response to a request that lacks a valid token.
  [[nodiscard]] HttpResponse ask_for_token(const HttpRequest& request);

 private:
  [[nodiscard]] Result<void> load_token(const std::string& path, std::string& token);
  [[nodiscard]] Result<void> load_operators(const std::string& path);
  void write_local_token();
  void move_local_token();

  const int listener_;
  std::mutex mutex_;  // Guards the fields below.
  std::string local_token_path_;
  std::string temporary_directory_;  // Holds the local token if its file in the data directory has disappeared.
  std::string local_token_;
  std::string admin_token_;
  std::string backup_token_;
  std::map<std::string, Operator> operators_;  // By Credential::id.
};

}  // namespace lockstep
