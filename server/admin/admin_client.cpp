// SPDX-License-Identifier: Apache-2.0
#include "server/admin/admin_client.hpp"

#include <fmt/format.h>

#include <cstdlib>
#include <optional>
#include <string_view>
#include <utility>

#include "base/text.hpp"
#include "runtime/io/sockets.hpp"
#include "server/admin/admin_access.hpp"
#include "server/admin/http.hpp"
#include "server/admin/membership_proof.hpp"

namespace lockstep {
namespace {

struct AdminCall {
  AdminAddress at;
  std::string_view method;
  std::string path;
  int timeout_ms;
  std::string token = {};
  bool has_operator_token = false;
};

std::string path_or_variable(const std::string& path, const char* variable) {
  const char* const value = std::getenv(variable);
  return path.empty() && value != nullptr ? value : path;
}

/// Returns LOCKSTEP_TIMEOUT_MS, or nullopt if it is unset or empty.
Result<std::optional<int>> read_timeout_variable() {
  constexpr int highest_ms = 600'000;
  const char* const text = std::getenv("LOCKSTEP_TIMEOUT_MS");
  if (text == nullptr || *text == '\0') return std::nullopt;
  const auto timeout_ms = parse_decimal<int>(text);
  if (timeout_ms && *timeout_ms >= 1 && *timeout_ms <= highest_ms) return timeout_ms;
  return fail(ErrorCode::usage,
              fmt::format("LOCKSTEP_TIMEOUT_MS: must be an integer from 1 to {}, not '{}'", highest_ms, text));
}

/// Returns the file with the operator's token, or "" if there is none for this address. Over TLS, it comes from
/// --token-file or the environment. Without TLS, it comes only from --token-file, and only for a loopback address.
std::string operator_token_file(const AdminAddress& at) {
  const std::string& file = admin_credentials().token_file;
  if (at.uses_tls) return path_or_variable(file, "LOCKSTEP_ADMIN_TOKEN_FILE");
  return is_loopback(at.endpoint) ? file : "";
}

Result<HttpChallenge> membership_challenge(const std::string& public_key) {
  const std::string nonce = LOCKSTEP_TRY(random_secret());
  const auto check = [=](const HttpResponse& response, std::string_view binding) -> Result<void> {
    if (response.status == 200 && is_valid_proof(response.body, public_key, nonce, binding)) return {};
    return fail(ErrorCode::unsupported,
                "the server has not proved that it belongs to the cluster, so it gets no token; if you trust this "
                "address, name it with --admin");
  };
  return HttpChallenge{"/proof?nonce=" + nonce, check};
}

Result<HttpResponse> send_call(const AdminCall& call) {
  HttpCall http{.to = call.at.endpoint,
                .uses_tls = call.at.uses_tls,
                .ca_file = admin_authority_file(),
                .method = call.method,
                .target = call.path,
                .token = call.token,
                .timeout_ms = call.timeout_ms};
  if (call.has_operator_token && !call.at.is_named)
    http.challenge = LOCKSTEP_TRY(membership_challenge(call.at.public_key));
  return send_http_call(http);
}

/// Extracts the path of the node's token file from the body of a 401 response. The path follows the first line.
std::string named_token_file(std::string body) {
  body.erase(0, body.find('\n') + 1);
  if (body.ends_with('\n')) body.pop_back();
  return body;
}

/// Adds the operator's token to `call`, if there is one. Otherwise reads the token that the node generated for clients
/// on its own host from `local_file`.
Result<void> add_token(AdminCall& call, const std::string& local_file) {
  const std::string file = operator_token_file(call.at);
  call.has_operator_token = !file.empty();
  if (call.has_operator_token) {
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

Error error_of_reply(const AdminCall& call, const Result<HttpResponse>& reply) {
  if (!reply) return reply.error();
  if (reply->status == 401 && call.path.starts_with("/backup"))
    return {ErrorCode::usage,
            "the node rejected the token; use the token in the node's [backup] token_file, or that of an operator with "
            "the role 'backup'"};
  if (reply->status == 401)
    return {ErrorCode::usage,
            "the node rejected the admin token; use one of the node's [admin] token_file or operators"};
  if (reply->status == 403)
    return {ErrorCode::usage, "the node rejected the request: " + reply->body.substr(0, reply->body.find('\n'))};
  if (reply->status == 422) return {ErrorCode::usage, reply->body.substr(0, reply->body.find('\n'))};
  if (reply->status == 426)
    return {ErrorCode::usage, fmt::format("remote access needs TLS; use https://{}", call.at.endpoint.text())};
  if (reply->status == 404 && call.path.starts_with("/cluster"))
    return {ErrorCode::incomplete, "the node is not a cluster member, or this is not its admin address"};
  if (reply->status == 410 || reply->status == 503)
    return {ErrorCode::incomplete, reply->body.substr(0, reply->body.find('\n'))};
  return {ErrorCode::incomplete,
          fmt::format("{}: HTTP status {}; check that this is a lockstep admin address", call.path, reply->status)};
}

Result<std::string> admin_request(AdminCall& call) {
  // A server that needs the proof must give it even for an open page, or a stranger could pose as a member.
  if (!call.at.is_named && !operator_token_file(call.at).empty()) LOCKSTEP_TRY(add_token(call, ""));

  Result<HttpResponse> reply = send_call(call);
  // Retry with a token. Allow two attempts, because the node may reopen its data directory in between, which replaces
  // its local token.
  for (int attempt = 0; attempt < 2 && reply && reply->status == 401; ++attempt) {
    LOCKSTEP_TRY(add_token(call, named_token_file(reply->body)));
    reply = send_call(call);
  }
  if (reply && reply->status == 200) return std::move(reply->body);
  const Error error = error_of_reply(call, reply);
  return fail(error.code, fmt::format("{}: {}", call.at.text(), error.message));
}

}  // namespace

Result<AdminAddress> parse_named_address(const std::string& text) {
  AdminAddress at = LOCKSTEP_TRY(parse_admin_address(text));
  at.is_named = true;
  return at;
}

AdminCredentials& admin_credentials() {
  static AdminCredentials credentials;
  return credentials;
}

std::string admin_authority_file() {
  return path_or_variable(admin_credentials().ca_file, "LOCKSTEP_ADMIN_CA_FILE");
}

Result<void> check_timeout_variable() {
  LOCKSTEP_TRY(read_timeout_variable());
  return {};
}

int default_timeout_ms(int usual_ms) {
  return read_timeout_variable().value_or(std::nullopt).value_or(usual_ms);
}

Result<std::string> admin_get(const AdminAddress& at, const std::string& path, int timeout_ms) {
  AdminCall call{at, "GET", path, timeout_ms};
  return admin_request(call);
}

Result<NodeStatus> get_status(const AdminAddress& at, int timeout_ms) {
  AdminCall call{at, "GET", "/status", timeout_ms};
  auto status = decode_status(LOCKSTEP_TRY(admin_request(call)));
  if (status && status->redacted && call.token.empty()) {
    if (const auto page = admin_get(at, "/status?details=yes", timeout_ms)) status = decode_status(*page);
  }
  if (status) return status;
  return fail(ErrorCode::incomplete,
              at.text() + " is not the admin address of a lockstep node: " + status.error().message);
}

Result<std::string> admin_post(const AdminAddress& at, const std::string& path, int timeout_ms) {
  AdminCall call{at, "POST", path, timeout_ms};
  return admin_request(call);
}

Result<std::string> find_console_url(const AdminAddress& at, int timeout_ms) {
  AdminCall call{at, "GET", "/ui/api/info", timeout_ms};
  LOCKSTEP_TRY(admin_request(call));
  return console_url(call.at, call.token);
}

std::string console_url(const AdminAddress& at, std::string_view token) {
  return fmt::format("{}{}/ui/#token={}", at.uses_tls ? "" : "http://", at.text(), url_encode(token, "-_.:@"));
}

}  // namespace lockstep
