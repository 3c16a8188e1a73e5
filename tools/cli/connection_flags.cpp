// SPDX-License-Identifier: Apache-2.0
#include "tools/cli/connection_flags.hpp"

#include <cstdlib>
#include <filesystem>
#include <sstream>

#include "clients/cpp/socket.hpp"
#include "clients/cpp/transport.hpp"
#include "runtime/io/sockets.hpp"
#include "runtime/io/text_files.hpp"

namespace lockstep {
namespace {

std::string flag_or_variable(const std::string& flag, const char* variable) {
  const char* const value = std::getenv(variable);
  return flag.empty() && value != nullptr ? value : flag;
}

std::string with_group(std::string text, std::string_view group) {
  constexpr std::string_view placeholder = "{group}";
  for (std::size_t at = 0; !group.empty() && (at = text.find(placeholder, at)) != std::string::npos; at += group.size())
    text.replace(at, placeholder.size(), group);
  return text;
}

std::string without_line_end(std::string token) {
  token.erase(token.find_last_not_of(" \r\n") + 1);
  return token;
}

Result<std::string> read_client_token(const std::string& file) {
  std::string token = without_line_end(LOCKSTEP_TRY(io::read_private_file("the token file", file)));
  if (token.empty()) return fail(ErrorCode::usage, "the token file " + file + " is empty");
  return token;
}

}  // namespace

void ConnectionFlags::add_to(cli::Command command) {
  command.flag("--no-discover", &no_discover_, "Use only the given addresses, not those that the members report");
  command.text("--token-file", &token_file_,
               "File with the client's token, which is read for each connection (default: $LOCKSTEP_TOKEN_FILE, or the "
               "token in $LOCKSTEP_TOKEN)");
  command.flag("--tls", &given_.tls, "Connect with TLS; implied by the other --tls options");
  command.text("--tls-ca", &given_.authority,
               "PEM file with the trusted CAs (default: $LOCKSTEP_TLS_CA, or the system's CAs)");
  command.text("--tls-cert", &given_.certificate, "PEM file with the client certificate");
  command.text("--tls-key", &given_.key, "PEM file with the client certificate's private key");
  command.text("--tls-server-name", &given_.server_name,
               "Name that the node's certificate must have (default: the host in the node's address)");
  command.flag("--allow-plaintext-token", &given_.allow_plaintext_token, "Send the token to remote hosts without TLS");
}

Result<ClientSecurity> ConnectionFlags::security(std::string_view group) const {
  ClientSecurity security = given_;
  security.authority = flag_or_variable(given_.authority, "LOCKSTEP_TLS_CA");
  for (std::string* const value : {&security.authority, &security.certificate, &security.key, &security.server_name})
    *value = with_group(*value, group);
  security.token = without_line_end(flag_or_variable("", "LOCKSTEP_TOKEN"));
  const std::string file = with_group(flag_or_variable(token_file_, "LOCKSTEP_TOKEN_FILE"), group);
  if (!file.empty()) security.token = LOCKSTEP_TRY(read_client_token(file));
  // A pipe can be read only once. If a file becomes unreadable, the client keeps its token until a node rejects it.
  if (std::error_code error; std::filesystem::is_regular_file(file, error))
    security.current_token = [file] { return read_client_token(file).value_or(""); };
  if (const auto loaded = client::TlsContext::create(security); !loaded) return fail(ErrorCode::usage, loaded.error());
  return security;
}

Result<ClientOptions> ConnectionFlags::resolve(const std::string& addresses, std::string_view group) const {
  ClientOptions made;
  made.security = LOCKSTEP_TRY(security(group));
  made.discover = !no_discover_;
  std::stringstream list(addresses);
  for (std::string address; std::getline(list, address, ',');) {
    const auto at = client::is_local(address) ? io::Endpoint{address} : parse_endpoint(address);
    if (!at) return fail(ErrorCode::usage, at.error().message + ", or ipc:PATH");
    if (address == "ipc:") return fail(ErrorCode::usage, "'ipc:' lacks the path of the node's socket");
    made.others.push_back({at->host, at->port});
  }
  made.host = made.others.front().host;
  made.port = made.others.front().port;
  made.others.erase(made.others.begin());
  return made;
}

}  // namespace lockstep
