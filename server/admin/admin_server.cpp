// SPDX-License-Identifier: Apache-2.0
#include "server/admin/admin_server.hpp"

#include <fmt/format.h>

#include <algorithm>
#include <string_view>
#include <utility>

#include "base/decimal.hpp"
#include "runtime/io/sockets.hpp"

namespace lockstep {
namespace {

constexpr std::string_view cluster_prefix = "/cluster/";
constexpr std::string_view http_methods[] = {"GET", "HEAD", "POST", "PUT", "PATCH", "DELETE", "OPTIONS"};

HttpResponse json_response(std::string body) {
  return {200, std::move(body), "application/json"};
}

HttpResponse change_membership(const ClusterHandler& handler, const HttpRequest& request) {
  const std::string verb = request.path.substr(cluster_prefix.size());
  if (!handler || verb.empty() || !std::ranges::all_of(verb, [](char c) { return c >= 'a' && c <= 'z'; })) return {404};
  std::map<std::string, std::string> parameters(request.query.begin(), request.query.end());
  parameters.insert(request.form.begin(), request.form.end());
  if (parameters.size() != request.query.size() + request.form.size()) return {400, "duplicate parameter\n"};
  return json_response(handler(verb, parameters));
}

HttpResponse get_actor_hashes(const AdminHandlers& handlers, const HttpRequest& request) {
  std::map<std::string, std::string> parameters(request.query.begin(), request.query.end());
  const auto after = parse_decimal<std::uint64_t>(parameters["after"]);
  const auto last = parse_decimal<std::uint64_t>(parameters["last"]);
  if (!after || !last || request.query.size() != 2)
    return {400, "/hash/actors takes the batch indexes 'after' and 'last'\n"};
  return json_response(handlers.actor_hashes(*after, *last));
}

HttpResponse route_request(const AdminHandlers& handlers, const HttpRequest& request) {
  if (std::ranges::count(http_methods, request.method) == 0) return {400};
  const std::string& path = request.path;
  const bool is_post = request.method == "POST";
  if (is_post && path.starts_with(cluster_prefix)) return change_membership(handlers.cluster, request);
  if (request.method == "GET" && path == "/hash/actors" && handlers.actor_hashes)
    return get_actor_hashes(handlers, request);
  // Reject unsupported parameters so that callers do not assume they took effect. /metrics is exempt because a scraper
  // may send the same parameters to every target.
  if (!request.query.empty() && path != "/metrics")
    return {400, fmt::format("{} takes no parameters, but got '{}'\n", path, request.query.begin()->first)};
  if (is_post && path == "/snapshot") return json_response(handlers.snapshot(true));
  if (request.method != "GET" && request.method != "HEAD") return {404};
  if (path == "/metrics") return {200, handlers.metrics(), "text/plain; version=0.0.4"};
  if (path == "/status") return json_response(handlers.status());
  if (path == "/hash") return json_response(handlers.hash());
  if (path == "/snapshot") return json_response(handlers.snapshot(false));
  if (path == "/cluster" && handlers.cluster) return json_response(handlers.cluster("", {}));
  return {404};
}

}  // namespace

Result<std::unique_ptr<AdminServer>> AdminServer::start(const io::Endpoint& at, AdminHandlers handlers) {
  // SO_REUSEPORT would let two nodes silently share an admin address.
  auto listener = io::open_listener({.host = at.host, .port = at.port, .shared = false});
  if (!listener)
    return fail(
        ErrorCode::busy,
        fmt::format(
            "admin: cannot listen on {}: the address is in use or not local; choose another with --admin HOST:PORT",
            at.text()));
  std::unique_ptr<AdminServer> admin(new AdminServer);
  admin->endpoint_ = listener->bound;
  admin->http_ =
      LOCKSTEP_TRY(HttpServer::start(std::move(listener->socket), std::bind_front(route_request, std::move(handlers))));
  return admin;
}

}  // namespace lockstep
