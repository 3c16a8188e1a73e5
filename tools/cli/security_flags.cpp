// SPDX-License-Identifier: Apache-2.0
#include "tools/cli/security_flags.hpp"

#include <cstdlib>

#include "clients/cpp/tls.hpp"
#include "runtime/io/private_file.hpp"

namespace lockstep {
namespace {

std::string flag_or_variable(const std::string& flag, const char* variable) {
  const char* const value = std::getenv(variable);
  return flag.empty() && value != nullptr ? value : flag;
}

}  // namespace

void SecurityFlags::add_to(cli::Command command) {
  command.text("--token-file", &token_file_,
               "File with the client's token (default: $LOCKSTEP_TOKEN_FILE, or the token in $LOCKSTEP_TOKEN)");
  command.flag("--tls", &given_.tls, "Connect with TLS; implied by the other --tls options");
  command.text("--tls-ca", &given_.authority,
               "PEM file with the trusted CAs (default: $LOCKSTEP_TLS_CA, or the system's CAs)");
  command.text("--tls-cert", &given_.certificate, "PEM file with the client certificate");
  command.text("--tls-key", &given_.key, "PEM file with the client certificate's private key");
  command.text("--tls-server-name", &given_.server_name,
               "Name that the node's certificate must have (default: the host in the node's address)");
  command.flag("--allow-plaintext-token", &given_.allow_plaintext_token, "Send the token to remote hosts without TLS");
}

Result<ClientSecurity> SecurityFlags::resolve() const {
  ClientSecurity security = given_;
  security.authority = flag_or_variable(given_.authority, "LOCKSTEP_TLS_CA");
  security.token = flag_or_variable("", "LOCKSTEP_TOKEN");
  const std::string file = flag_or_variable(token_file_, "LOCKSTEP_TOKEN_FILE");
  if (!file.empty()) security.token = LOCKSTEP_TRY(io::read_private_file("the token file", file));
  security.token.erase(security.token.find_last_not_of(" \r\n") + 1);
  if (!file.empty() && security.token.empty()) return fail(ErrorCode::usage, "the token file " + file + " is empty");
  if (const auto loaded = client::TlsContext::create(security); !loaded) return fail(ErrorCode::usage, loaded.error());
  return security;
}

}  // namespace lockstep
