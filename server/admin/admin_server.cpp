// SPDX-License-Identifier: Apache-2.0
#include "server/admin/admin_server.hpp"

#include <fmt/format.h>

#include <algorithm>
#include <functional>
#include <string_view>
#include <utility>

#include "base/log.hpp"
#include "cluster/transport/peer_channel.hpp"
#include "runtime/io/sockets.hpp"
#include "runtime/io/tls/tls_credentials.hpp"

namespace lockstep {
namespace {

constexpr std::string_view http_methods[] = {"GET", "HEAD", "POST", "PUT", "PATCH", "DELETE", "OPTIONS"};

Result<AdminSite> make_admin_site(const NodeConfig& config, AdminHandlers handlers, const io::Endpoint& bound) {
  AdminSite site{std::move(handlers), config.data};
  if (config.console) site.console = std::bind_back(config.console, bound.text());
  if (config.cluster_node == 0) return site;

  const cluster::ClusterKey key = LOCKSTEP_TRY(cluster::read_cluster_key(config.cluster_key));
  site.key = LOCKSTEP_TRY(MembershipKey::derive(key));
  return site;
}

std::optional<HttpResponse> reject_unsafe_request(const HttpRequest& request) {
  if (!request.is_local && !request.is_encrypted) return HttpResponse{426, "remote access needs TLS; use https://\n"};
  // Skip the check of the Host header over TLS, because the browser has checked that name against the certificate.
  return reject_web_page(request, !request.is_encrypted);
}

}  // namespace

Result<std::unique_ptr<AdminServer>> AdminServer::start(const NodeConfig& config, AdminHandlers handlers,
                                                        HttpTimeouts timeouts) {
  const auto at = LOCKSTEP_TRY(parse_endpoint(config.admin));
  // Do not set SO_REUSEPORT, which would let two nodes silently share an admin address.
  auto listener =
      io::open_listener({.host = at.host, .port = at.port, .shared = false, .inherited = config.admin_listener});
  if (!listener)
    return fail(
        ErrorCode::busy,
        fmt::format(
            "admin: cannot listen on {}: the address is in use or not local; choose another with --admin HOST:PORT",
            at.text()));
  AdminSite site = LOCKSTEP_TRY(make_admin_site(config, std::move(handlers), listener->bound));
  std::unique_ptr<AdminServer> admin(new AdminServer(std::move(site), listener->socket.get()));
  admin->endpoint_ = listener->bound;
  LOCKSTEP_TRY(admin->load_tokens(config));
  admin->http_ = LOCKSTEP_TRY(
      HttpServer::start(std::move(listener->socket), std::bind_front(&AdminServer::answer, admin.get()), timeouts));
  LOCKSTEP_TRY(admin->load_certificate(config));
  return admin;
}

Result<void> AdminServer::load_certificate(const NodeConfig& config) {
  if (config.admin_certificate.empty()) return {};
  // Only a reload rejects an expired certificate. At startup it is tolerated, because clients and peers do not need the
  // admin port.
  const io::TlsFiles files{.certificate = config.admin_certificate,
                           .key = config.admin_certificate_key,
                           .authority = "",
                           .allows_wrong_dates = certificate_expiry_s_ == 0,
                           .serves_clients = true};
  const auto credentials = LOCKSTEP_TRY(io::TlsCredentials::load(files));
  http_->set_certificate(credentials);
  certificate_expiry_s_ = credentials.expiry_s();
  return {};
}

HttpResponse AdminServer::answer(const HttpRequest& request) {
  audit_.poll();
  const Operator caller = access_.identify(request);
  HttpResponse response = check_and_serve(request, caller);
  response.is_for_operator = caller.name.exists();
  log(LogLevel::debug, "admin", "{:?} from {}: status {}", request.method + " " + request.path, request.address,
      response.status);
  return response;
}

HttpResponse AdminServer::check_and_serve(const HttpRequest& request, const Operator& caller) {
  const bool has_token = !request.authorization.empty();
  if (const auto rejection = reject_unsafe_request(request)) {
    if (has_token) audit_.note_rejected(caller.name, request, rejection->body.substr(0, rejection->body.find('\n')));
    return *rejection;
  }

  // A scraper may send the same token to all of its targets, so an open endpoint ignores tokens.
  const AdminEndpoint* const endpoint = find_admin_endpoint(request, caller.roles);
  const OpenTo open_to = endpoint != nullptr ? endpoint->open_to : OpenTo::nobody;
  if (open_to == OpenTo::everyone) return endpoint->handler({site_, request, caller.name});

  if (!caller.name.exists()) {
    if (has_token) audit_.note_rejected(caller.name, request, "the token is unknown");
    const bool is_open = open_to == OpenTo::local_plain_http && !request.is_encrypted;
    return is_open ? endpoint->handler({site_, request, caller.name}) : access_.ask_for_token(request);
  }

  if (endpoint == nullptr) return {std::ranges::contains(http_methods, request.method) ? 404U : 400U};
  if (!caller.roles.allow(endpoint->role)) {
    const std::string reason = fmt::format("operator {} lacks the role '{}'", caller.name.text(),
                                           operator_role_names[std::to_underlying(endpoint->role)]);
    audit_.note_rejected(caller.name, request, reason);
    return {403, reason + "; use a token that has this role\n"};
  }

  if (!AuditLog::fits(request)) return {414, "the request is too long for the log; shorten it to 6 KiB\n"};

  // The entry comes first, because the request may end the process.
  audit_.note_allowed(caller.name, endpoint->role, request);
  return endpoint->handler({site_, request, caller.name});
}

}  // namespace lockstep
