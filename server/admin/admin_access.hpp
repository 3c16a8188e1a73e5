// SPDX-License-Identifier: Apache-2.0
#pragma once

/// Decides which requests the admin server accepts. SECURITY.md gives the rules and their reasons. Thread-safe.

#include <mutex>
#include <optional>
#include <string>

#include "server/admin/http.hpp"

namespace lockstep {

/// Returns true for /metrics, /livez and /readyz.
[[nodiscard]] bool is_monitoring_path(const std::string& path);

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

  void set_operator_token(std::string token);
  /// Returns an error response unless the request is allowed.
  [[nodiscard]] std::optional<HttpResponse> reject(const HttpRequest& request);

 private:
  void write_local_token();

  const std::string local_token_path_;
  const int listener_;
  std::mutex mutex_;  // Guards the tokens.
  std::string local_token_;
  std::string operator_token_;
};

}  // namespace lockstep
