// SPDX-License-Identifier: Apache-2.0
#include "server/admin/admin_access.hpp"

#include <arpa/inet.h>
#include <strings.h>

#include <filesystem>
#include <utility>

#include "base/log.hpp"
#include "server/admin/admin_token.hpp"

namespace lockstep {
namespace {

bool is_address_or_localhost(const std::string& host_header) {
  if (host_header.empty() || host_header.starts_with('[')) return true;
  const std::string host = host_header.substr(0, host_header.find(':'));
  in_addr address{};
  return ::strcasecmp(host.c_str(), "localhost") == 0 || ::inet_pton(AF_INET, host.c_str(), &address) == 1;
}

/// Returns true if the request must present a token. Exempt endpoints are listed explicitly, so that a new endpoint
/// needs the token by default.
bool needs_token(const HttpRequest& request) {
  if (request.method != "GET" && request.method != "HEAD") return true;
  const std::string& path = request.path;
  const bool is_status = path == "/status" || path == "/hash" || path == "/snapshot" || path == "/cluster";
  return !is_monitoring_path(path) && !is_console_file(path) &&
         !(is_status && request.is_local && !request.is_encrypted);
}

}  // namespace

bool is_monitoring_path(const std::string& path) {
  return path == "/metrics" || path == "/livez" || path == "/readyz";
}

bool is_console_file(const std::string& path) {
  return path == "/" || path == "/ui" || (path.starts_with("/ui/") && path.rfind('/') == 3);
}

std::optional<HttpResponse> reject_web_page(const HttpRequest& request, bool checks_host) {
  if (request.has_origin) return HttpResponse{403, "requests with an Origin header are not allowed\n"};
  if (checks_host && !is_address_or_localhost(request.host))
    return HttpResponse{403, "the Host header must be an IP address or localhost\n"};
  return std::nullopt;
}

AdminAccess::AdminAccess(const std::string& directory, int listener)
    : local_token_path_(std::filesystem::absolute(directory) / local_token_name), listener_(listener) {
  write_local_token();
}

/// Creates the admin token for local clients and stores it in a file. A failure is only logged, because a node must
/// start even if its disk is full. reject() retries the write when a local request needs the token.
void AdminAccess::write_local_token() {
  const auto token = create_local_token(local_token_path_, listener_);
  if (!token) log(LogLevel::warning, "admin", "cannot store the local admin token: {}", token.error().message);
  local_token_ = token.value_or("");
}

void AdminAccess::set_operator_token(std::string token) {
  const std::lock_guard lock(mutex_);
  operator_token_ = std::move(token);
}

std::optional<HttpResponse> AdminAccess::reject(const HttpRequest& request) {
  if (!request.is_local && !request.is_encrypted) return HttpResponse{426, "remote access needs TLS; use https://\n"};
  // Skip the check of the Host header over TLS, because the browser has checked that name against the certificate.
  if (auto rejection = reject_web_page(request, !request.is_encrypted)) return rejection;
  if (!needs_token(request)) return std::nullopt;
  const std::lock_guard lock(mutex_);
  if (presents_token(request.authorization, operator_token_)) return std::nullopt;
  const std::string advice = "send the header 'Authorization: Bearer TOKEN' with the admin token";
  // Never accept the local token over TLS: a TLS client with a local address may be a remote client behind a proxy.
  if (request.is_encrypted) return HttpResponse{401, advice + "\n"};
  if (local_token_.empty()) write_local_token();
  if (presents_token(request.authorization, local_token_)) return std::nullopt;
  return HttpResponse{401, fmt::format("{}, which is in this file:\n{}\n", advice, local_token_path_)};
}

}  // namespace lockstep
