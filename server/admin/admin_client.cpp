// SPDX-License-Identifier: Apache-2.0
#include "server/admin/admin_client.hpp"

#include <fmt/format.h>
#include <httplib.h>

#include <cctype>
#include <chrono>
#include <csignal>
#include <cstdlib>
#include <memory>
#include <string_view>

#include "base/host_resolver.hpp"
#include "server/admin/admin_token.hpp"

namespace lockstep {
namespace {

struct AdminCall {
  AdminAddress at;
  bool is_post;
  std::string path;
  int timeout_ms;
  std::string token = {};
};

/// While this object exists, SIGPIPE is discarded on the calling thread. OpenSSL raises that signal when it writes to a
/// connection that the node has reset. The signal is not ignored globally, because a command should still end when its
/// stdout is a closed pipe.
class SuppressedSigpipe {
 public:
  SuppressedSigpipe() {
    sigemptyset(&signals_);
    sigaddset(&signals_, SIGPIPE);
    pthread_sigmask(SIG_BLOCK, &signals_, &previous_);
  }
  SuppressedSigpipe(const SuppressedSigpipe&) = delete;
  SuppressedSigpipe& operator=(const SuppressedSigpipe&) = delete;
  ~SuppressedSigpipe() {
    const timespec no_wait{};
    sigtimedwait(&signals_, nullptr, &no_wait);
    pthread_sigmask(SIG_SETMASK, &previous_, nullptr);
  }

 private:
  sigset_t signals_{};
  sigset_t previous_{};
};

std::string path_or_variable(const std::string& path, const char* variable) {
  const char* const value = std::getenv(variable);
  return path.empty() && value != nullptr ? value : path;
}

httplib::Result send_call(const AdminCall& call) {
  const SuppressedSigpipe suppressed;  // Must outlive `client`, whose destructor also writes to the socket.
  const io::Endpoint& to = call.at.endpoint;
  const std::unique_ptr<httplib::ClientImpl> client = call.at.uses_tls
                                                          ? std::make_unique<httplib::SSLClient>(to.host, to.port)
                                                          : std::make_unique<httplib::ClientImpl>(to.host, to.port);
  client->set_connection_timeout(std::chrono::milliseconds(call.timeout_ms));
  client->set_read_timeout(std::chrono::milliseconds(call.timeout_ms));
  if (call.at.uses_tls)
    client->set_ca_cert_path(path_or_variable(admin_credentials().ca_file, "LOCKSTEP_ADMIN_CA_FILE"));
  else
    // Without TLS, the server accepts only localhost or an IP address as the Host.
    client->set_default_headers({{"Host", "localhost"}});
  client->set_bearer_token_auth(call.token);
  return call.is_post ? client->Post(call.path) : client->Get(call.path);
}

/// Extracts the path of the node's token file from the body of a 401 response. The path follows the first line.
std::string named_token_file(std::string body) {
  body.erase(0, body.find('\n') + 1);
  if (body.ends_with('\n')) body.pop_back();
  return body;
}

/// Adds an admin token to `call`. Over TLS, uses the token from --token-file or the environment. Without TLS, uses
/// --token-file only for a loopback address. Otherwise reads the token that the node generated for clients on its own
/// host from `local_file`.
Result<void> add_token(AdminCall& call, const std::string& local_file) {
  std::string file = admin_credentials().token_file;
  if (call.at.uses_tls) file = path_or_variable(file, "LOCKSTEP_ADMIN_TOKEN_FILE");
  if (!file.empty() && (call.at.uses_tls || is_loopback(call.at.endpoint))) {
    call.token = LOCKSTEP_TRY(read_admin_token(file));
    return {};
  }
  if (call.at.uses_tls)
    return fail(ErrorCode::usage,
                fmt::format("{}: the request needs the admin token; pass --token-file or set LOCKSTEP_ADMIN_TOKEN_FILE",
                            call.at.text()));
  const auto local = read_local_token(local_file, call.at.endpoint);
  if (!local)
    return fail(ErrorCode::usage,
                fmt::format("{}: the request needs the admin token: {}; run the command on the node's host as the "
                            "node's user or root, or pass --token-file",
                            call.at.text(), local.error().message));
  call.at = local->address;
  call.token = local->text;
  return {};
}

Error error_of_reply(const AdminCall& call, const httplib::Result& reply) {
  using Failure = httplib::Error;
  if (reply.error() == Failure::Connection || reply.error() == Failure::ConnectionTimeout)
    return {ErrorCode::incomplete, "cannot connect; check that the node is running and that this is its admin address"};
  // Only newer versions of httplib have an enumerator for a wrong host name, so this compares the text.
  if (httplib::to_string(reply.error()).contains("hostname verification") ||
      reply.error() == Failure::SSLServerVerification || reply.error() == Failure::SSLLoadingCerts)
    return {
        ErrorCode::usage,
        "cannot verify the certificate; check --ca-file, and that the certificate names this host and has not expired"};
  if (!reply)
    return {ErrorCode::incomplete, fmt::format("no reply to {} within {} ms ({}); check that this is an admin address",
                                               call.path, call.timeout_ms, httplib::to_string(reply.error()))};
  if (reply->status == 401)
    return {ErrorCode::usage, "the node rejected the admin token; use the token in the node's [admin] token_file"};
  if (reply->status == 426)
    return {ErrorCode::usage, fmt::format("remote access needs TLS; use https://{}", call.at.endpoint.text())};
  if (reply->status == 404 && call.path.starts_with("/cluster"))
    return {ErrorCode::incomplete, "the node is not a cluster member, or this is not its admin address"};
  if (reply->status == 410) return {ErrorCode::incomplete, reply->body.substr(0, reply->body.find('\n'))};
  return {ErrorCode::incomplete,
          fmt::format("{}: HTTP status {}; check that this is a lockstep admin address", call.path, reply->status)};
}

Result<std::string> admin_request(AdminCall& call) {
  // Resolve the name first, because httplib has no timeout for lookups and reports a failed lookup as a failed
  // connection.
  HostResolver resolver(call.at.endpoint.host);
  resolver.refresh();
  if (const HostAddresses& found = resolver.addresses(std::chrono::milliseconds(call.timeout_ms)); !found)
    return fail(ErrorCode::incomplete, fmt::format("{}: {}", call.at.text(), found.error().message));
  httplib::Result reply = send_call(call);
  // Retry with a token. Allow two attempts, because the node may reopen its data directory in between, which replaces
  // its local token.
  for (int attempt = 0; attempt < 2 && reply && reply->status == 401; ++attempt) {
    LOCKSTEP_TRY(add_token(call, named_token_file(reply->body)));
    reply = send_call(call);
  }
  if (reply && reply->status == 200) return reply->body;
  const Error error = error_of_reply(call, reply);
  return fail(error.code, fmt::format("{}: {}", call.at.text(), error.message));
}

}  // namespace

AdminCredentials& admin_credentials() {
  static AdminCredentials credentials;
  return credentials;
}

Result<std::string> admin_get(const AdminAddress& at, const std::string& path, int timeout_ms) {
  AdminCall call{at, false, path, timeout_ms};
  return admin_request(call);
}

Result<std::string> admin_post(const AdminAddress& at, const std::string& path, int timeout_ms) {
  AdminCall call{at, true, path, timeout_ms};
  return admin_request(call);
}

Result<std::string> find_console_url(const AdminAddress& at, int timeout_ms) {
  AdminCall call{at, false, "/ui/api/info", timeout_ms};
  LOCKSTEP_TRY(admin_request(call));
  return console_url(call.at, call.token);
}

std::string console_url(const AdminAddress& at, std::string_view token) {
  std::string url = fmt::format("{}{}/ui/#token=", at.uses_tls ? "" : "http://", at.text());
  for (const char c : token) {
    const bool is_plain = std::isalnum(static_cast<unsigned char>(c)) != 0 || std::string_view("-_.:@").contains(c);
    url += is_plain ? std::string(1, c) : fmt::format("%{:02X}", static_cast<unsigned char>(c));
  }
  return url;
}

Result<AdminAddress> parse_admin_address(const std::string& text) {
  const bool uses_tls = text.starts_with("https://");
  std::string address = text;
  if (uses_tls || text.starts_with("http://")) {
    address.erase(0, text.find("//") + 2);
    if (address.ends_with('/')) address.pop_back();
  }
  return AdminAddress(LOCKSTEP_TRY(parse_endpoint(address)), uses_tls);
}

}  // namespace lockstep
