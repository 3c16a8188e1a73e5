// SPDX-License-Identifier: Apache-2.0
#pragma once

/// A blocking HTTP client for a node's admin server. It presents a token when the server asks for one. An address that
/// the operator has not named gets the operator's token only after a proof (membership_proof.hpp). Thread-safe.

#include <string>

#include "base/error.hpp"
#include "server/admin/node_status.hpp"
#include "server/config/config.hpp"

namespace lockstep {

/// The files needed to access a node on another host. The environment variables below are used only with TLS.
struct AdminCredentials {
  std::string token_file;  ///< Defaults to LOCKSTEP_ADMIN_TOKEN_FILE.
  std::string ca_file;     ///< Defaults to LOCKSTEP_ADMIN_CA_FILE, and then to the system's CAs.
};

/// Parses an address that the operator has supplied, and so trusts with a token. Never pass text from a server.
[[nodiscard]] Result<AdminAddress> parse_named_address(const std::string& text);

/// Returns the credentials of this process. Set them before the first request.
[[nodiscard]] AdminCredentials& admin_credentials();

/// Returns the file with the CAs that the user has chosen, or "" for those of the system.
[[nodiscard]] std::string admin_authority_file();

/// Fails with ErrorCode::usage if the variable LOCKSTEP_TIMEOUT_MS is set to an invalid value.
[[nodiscard]] Result<void> check_timeout_variable();

/// Returns how long a command waits for a node unless a flag says otherwise: LOCKSTEP_TIMEOUT_MS, or else `usual_ms`.
[[nodiscard]] int default_timeout_ms(int usual_ms);

/// Sends a GET and returns the response body. `timeout_ms` applies as in HttpCall. Fails
/// with ErrorCode::usage if access is denied, and with ErrorCode::unsupported if the proof fails. Any other failure is
/// ErrorCode::incomplete.
[[nodiscard]] Result<std::string> admin_get(const AdminAddress& at, const std::string& path, int timeout_ms);

/// Reads /status, with the parts that need the token if this user has it. Fails like admin_get(), and if the reply is
/// not a status.
[[nodiscard]] Result<NodeStatus> get_status(const AdminAddress& at, int timeout_ms);

/// Like admin_get(), but sends an empty POST.
[[nodiscard]] Result<std::string> admin_post(const AdminAddress& at, const std::string& path, int timeout_ms);

/// Returns the web console's address for a node, including the token that the node accepts from this user.
[[nodiscard]] Result<std::string> find_console_url(const AdminAddress& at, int timeout_ms);

/// Returns the address that opens a web console with `token`. The token is in the URL's fragment, which a browser does
/// not send to any server.
[[nodiscard]] std::string console_url(const AdminAddress& at, std::string_view token);

}  // namespace lockstep
