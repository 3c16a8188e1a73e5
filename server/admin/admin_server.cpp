// SPDX-License-Identifier: Apache-2.0
#include "server/admin/admin_server.hpp"

#include <fmt/format.h>

#include <algorithm>
#include <string_view>
#include <utility>

#include "base/json_text.hpp"
#include "base/log.hpp"
#include "base/text.hpp"
#include "runtime/io/sockets.hpp"
#include "runtime/io/tls/tls_credentials.hpp"
#include "server/admin/admin_access.hpp"
#include "server/admin/bundle_transfer.hpp"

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
    return {400, "/hash/actors requires exactly two query parameters: the batch indexes 'after' and 'last'\n"};
  return json_response(handlers.actor_hashes(*after, *last));
}

HttpResponse get_principal(const AdminHandlers& handlers, const HttpRequest& request) {
  if (!handlers.principal) return {503, "the node is repairing its journal\n"};
  std::map<std::string, std::string> parameters(request.query.begin(), request.query.end());
  if (!parameters.contains("subject") || request.query.size() != 1 + parameters.count("issuer"))
    return {400, "/principal requires the query parameter 'subject', and allows only 'issuer' besides\n"};
  const Result<Principal> principal = handlers.principal(parameters["issuer"], parameters["subject"]);
  if (!principal) return {principal.error().code == ErrorCode::usage ? 422U : 503U, principal.error().message + "\n"};
  // JavaScript and jq round a number of this size, so the page also has it as a string.
  return json_response(json_text(
      {{"schema", "lockstep.principal/1"}, {"principal", *principal}, {"principal_text", std::to_string(*principal)}}));
}

HttpResponse route_request(const AdminHandlers& handlers, const HttpRequest& request) {
  if (std::ranges::count(http_methods, request.method) == 0) return {400};
  const std::string& path = request.path;
  if (is_monitoring_path(path)) return route_monitoring(handlers, request);
  const bool is_post = request.method == "POST";
  if (is_post && path.starts_with(cluster_prefix)) return change_membership(handlers.cluster, request);
  if (request.method == "GET" && path == "/hash/actors" && handlers.actor_hashes)
    return get_actor_hashes(handlers, request);
  if (request.method == "GET" && path == "/principal") return get_principal(handlers, request);
  if (is_post && path == "/upgrade" && handlers.upgrade)
    return json_response(handlers.upgrade({request.query.begin(), request.query.end()}));
  // Reject unsupported parameters so that callers do not assume they took effect.
  if (!request.query.empty())
    return {400, fmt::format("{} takes no parameters, but got '{}'\n", path, request.query.begin()->first)};
  if (is_post && path == "/clock/accept" && handlers.accept_clock) return json_response(handlers.accept_clock());
  if (is_post && path == "/snapshot") return json_response(handlers.snapshot(true));
  if (is_post && path == "/snapshot/saved" && handlers.saved_snapshot) return json_response(handlers.saved_snapshot());
  if (request.method != "GET" && request.method != "HEAD") return {404};
  if (path == "/traffic" && handlers.traffic) return json_response(handlers.traffic());
  if (path == "/hash") return json_response(handlers.hash());
  if (path == "/snapshot") return json_response(handlers.snapshot(false));
  if (path == "/cluster/blocked" && handlers.cluster) return json_response(handlers.cluster("blocked", {}));
  if (path == "/cluster" && handlers.cluster) return json_response(handlers.cluster("", {}));
  return {404};
}

}  // namespace

// Query parameters are ignored, because a metrics scraper may send the same parameters to all of its targets.
HttpResponse route_monitoring(const AdminHandlers& handlers, const HttpRequest& request) {
  if (!is_monitoring_path(request.path) || (request.method != "GET" && request.method != "HEAD")) return {404};
  if (request.path == "/metrics") return {200, handlers.metrics(), "text/plain; version=0.0.4"};

  const Check check = request.path == "/livez" ? live_check : request.path == "/readyz" ? ready_check : quorum_check;
  const Symptoms symptoms = handlers.health();
  const Symptom* const failing = symptoms.first_failing(check);
  return failing == nullptr ? HttpResponse{200, "ok\n"} : HttpResponse{503, failing->detail + "\n"};
}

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
  std::unique_ptr<AdminServer> admin(new AdminServer(config, listener->socket.get()));
  admin->endpoint_ = listener->bound;
  LOCKSTEP_TRY(admin->load_token(config));
  admin->http_ = LOCKSTEP_TRY(HttpServer::start(
      std::move(listener->socket), std::bind_front(&AdminServer::answer, admin.get(), std::move(handlers)), timeouts));
  LOCKSTEP_TRY(admin->load_certificate(config));
  return admin;
}

Result<void> AdminServer::load_token(const NodeConfig& config) {
  if (!config.admin_token_file.empty())
    access_.set_operator_token(LOCKSTEP_TRY(read_admin_token(config.admin_token_file)));
  if (!config.backup_token_file.empty())
    access_.set_backup_token(LOCKSTEP_TRY(read_admin_token(config.backup_token_file)));
  return {};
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

HttpResponse AdminServer::route(const AdminHandlers& handlers, const HttpRequest& request) {
  if (request.path == "/status" && (request.method == "GET" || request.method == "HEAD") &&
      request.query.size() == request.query.count({"details", "yes"}))
    return json_response(handlers.status(access_.has_token(request)));
  if (!handlers.hash && !is_monitoring_path(request.path)) return {503, "the node is recovering; see /status\n"};
  if (console_ && (is_console_file(request.path) || request.path.starts_with("/ui/")))
    return console_(request, endpoint_.text());
  if (request.method == "GET" && request.path.starts_with("/bundle")) return answer_bundle_request(data_, request);
  if (request.method == "GET" && is_backup_path(request.path))
    return handlers.backup ? handlers.backup(request) : HttpResponse{503, "the node is repairing its journal\n"};
  return route_request(handlers, request);
}

HttpResponse AdminServer::answer(const AdminHandlers& handlers, const HttpRequest& request) {
  const auto rejection = access_.reject(request);
  HttpResponse response = rejection ? *rejection : route(handlers, request);
  response.is_for_operator = access_.has_token(request);
  const bool is_change = !rejection && request.method == "POST";
  log(is_change ? LogLevel::info : LogLevel::debug, "admin", "{:?} from {} host: status {}",
      request.method + " " + request.path, request.is_local ? "this" : "another", response.status);
  return response;
}

}  // namespace lockstep
