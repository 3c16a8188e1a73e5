// SPDX-License-Identifier: Apache-2.0
#include "server/admin/admin_endpoints.hpp"

#include <fmt/format.h>

#include <algorithm>
#include <nlohmann/json.hpp>
#include <utility>

#include "base/json_text.hpp"
#include "base/text.hpp"
#include "server/admin/bundle_transfer.hpp"

namespace lockstep {
namespace {

using AdminParameters = std::map<std::string, std::string>;

constexpr std::string_view detailed_status_path = "/status?details=yes";

HttpResponse json_response(std::string body) {
  return {200, std::move(body), "application/json"};
}

HttpResponse reject_parameters(const HttpRequest& request) {
  return {400, fmt::format("{} takes no parameters, but got '{}'\n", request.path, request.query.begin()->first)};
}

/// Serves a page without parameters, from the member `page` of AdminHandlers.
template <auto page, auto... arguments>
HttpResponse serve_page(const AdminRequest& request) {
  const auto& render = request.site.handlers.*page;
  if (!request.http.query.empty()) return reject_parameters(request.http);
  return render ? json_response(render(arguments...)) : HttpResponse{404};
}

/// Adds status 503 to a handler, for the time before the node has recovered.
template <AdminEndpoint::Handler handler>
HttpResponse after_recovery(const AdminRequest& request) {
  return request.site.handlers.hash ? handler(request) : HttpResponse{503, "the node is recovering; see /status\n"};
}

template <auto page, auto... arguments>
constexpr AdminEndpoint::Handler node_page = after_recovery<serve_page<page, arguments...>>;

HttpResponse get_monitoring(const AdminRequest& request) {
  return route_monitoring(request.site.handlers, request.http);
}

template <bool has_details>
HttpResponse get_status_page(const AdminRequest& request) {
  const HttpParameters& query = request.http.query;
  if (query.size() != query.count({"details", "yes"})) return {400, "/status takes only the parameter details=yes\n"};

  std::string page = request.site.handlers.status(has_details);
  if (!request.site.key) return json_response(std::move(page));

  nlohmann::json status = parse_json(page);
  status["cluster"]["public_key"] = request.site.key->public_key();
  return json_response(json_text(status));
}

HttpResponse get_proof(const AdminRequest& request) {
  const HttpParameters& query = request.http.query;
  if (!request.site.key) return {404};
  if (query.size() != 1 || query.begin()->first != "nonce") return {400, "/proof takes only the parameter 'nonce'\n"};

  const Result<std::string> proof = request.site.key->prove(query.begin()->second, request.http.binding);
  if (!proof) return {503, proof.error().message + "\n"};
  return {.body = *proof, .keeps_connection = request.http.method == "GET"};
}

HttpResponse get_actor_hashes(const AdminRequest& request) {
  if (!request.site.handlers.actor_hashes) return {404};

  AdminParameters parameters(request.http.query.begin(), request.http.query.end());
  const auto after = parse_decimal<std::uint64_t>(parameters["after"]);
  const auto last = parse_decimal<std::uint64_t>(parameters["last"]);
  if (!after || !last || request.http.query.size() != 2)
    return {400, "/hash/actors requires exactly two query parameters: the batch indexes 'after' and 'last'\n"};
  return json_response(request.site.handlers.actor_hashes(*after, *last));
}

HttpResponse get_principal(const AdminRequest& request) {
  const auto& find = request.site.handlers.principal;
  if (!find) return {503, "the node is repairing its journal\n"};

  AdminParameters parameters(request.http.query.begin(), request.http.query.end());
  if (!parameters.contains("subject") || request.http.query.size() != 1 + parameters.count("issuer"))
    return {400, "/principal requires the query parameter 'subject', and allows only 'issuer' besides\n"};
  const Result<Principal> principal = find(parameters["issuer"], parameters["subject"]);
  if (!principal) return {principal.error().code == ErrorCode::usage ? 422U : 503U, principal.error().message + "\n"};

  // JavaScript and jq round a number of this size, so the page also has it as a string.
  return json_response(json_text(
      {{"schema", "lockstep.principal/1"}, {"principal", *principal}, {"principal_text", std::to_string(*principal)}}));
}

HttpResponse get_console(const AdminRequest& request) {
  return request.site.console ? request.site.console(request.http) : HttpResponse{404};
}

HttpResponse get_bundle(const AdminRequest& request) {
  return answer_bundle_request(request.site.data, request.http);
}

HttpResponse get_backup(const AdminRequest& request) {
  const auto& backup = request.site.handlers.backup;
  return backup ? backup(request.http) : HttpResponse{503, "the node is repairing its journal\n"};
}

/// Serves /cluster and /cluster/VERB.
HttpResponse serve_cluster(const AdminRequest& request) {
  const HttpRequest& http = request.http;
  if (!request.site.handlers.cluster) return {404};
  if (http.method != "POST" && !http.query.empty()) return reject_parameters(http);

  AdminParameters parameters(http.query.begin(), http.query.end());
  parameters.insert(http.form.begin(), http.form.end());
  if (parameters.size() != http.query.size() + http.form.size()) return {400, "duplicate parameter\n"};

  const std::string verb = http.path == "/cluster" ? "" : http.path.substr(http.path.rfind('/') + 1);
  return json_response(request.site.handlers.cluster(verb, parameters, request.caller));
}

HttpResponse post_upgrade(const AdminRequest& request) {
  const auto& upgrade = request.site.handlers.upgrade;
  if (!upgrade) return {404};
  return json_response(upgrade({request.http.query.begin(), request.http.query.end()}, request.caller));
}

/// The first match counts.
constexpr AdminEndpoint admin_endpoint_table[] = {
    {"GET", "/metrics", OperatorRole::watch, get_monitoring, OpenTo::everyone},
    {"GET", "/livez", OperatorRole::watch, get_monitoring, OpenTo::everyone},
    {"GET", "/readyz", OperatorRole::watch, get_monitoring, OpenTo::everyone},
    {"GET", "/quorumz", OperatorRole::watch, get_monitoring, OpenTo::everyone},
    {"GET", "/proof", OperatorRole::watch, get_proof, OpenTo::everyone},
    {"GET", "/", OperatorRole::watch, after_recovery<get_console>, OpenTo::everyone},
    {"GET", "/ui", OperatorRole::watch, after_recovery<get_console>, OpenTo::everyone},
    {"GET", "/ui/*", OperatorRole::watch, after_recovery<get_console>, OpenTo::everyone},

    {"GET", "/status", OperatorRole::watch, get_status_page<false>, OpenTo::local_plain_http},
    {"GET", "/hash", OperatorRole::watch, node_page<&AdminHandlers::hash>, OpenTo::local_plain_http},
    {"GET", "/snapshot", OperatorRole::watch, node_page<&AdminHandlers::snapshot, false>, OpenTo::local_plain_http},
    {"GET", "/cluster", OperatorRole::watch, after_recovery<serve_cluster>, OpenTo::local_plain_http},
    {"GET", "/traffic", OperatorRole::watch, node_page<&AdminHandlers::traffic>},
    {"GET", "/ui/api/info", OperatorRole::watch, after_recovery<get_console>},

    {"GET", detailed_status_path, OperatorRole::read, get_status_page<true>},
    {"GET", "/hash/actors", OperatorRole::read, after_recovery<get_actor_hashes>},
    {"GET", "/principal", OperatorRole::read, after_recovery<get_principal>},
    {"GET", "/cluster/blocked", OperatorRole::read, after_recovery<serve_cluster>},
    {"GET", "/bundle", OperatorRole::read, after_recovery<get_bundle>},
    {"GET", "/bundle/evidence", OperatorRole::read, after_recovery<get_bundle>},
    {"GET", "/ui/api/*", OperatorRole::read, after_recovery<get_console>},

    {"GET", "/backup", OperatorRole::backup, after_recovery<get_backup>},
    {"GET", "/backup/log", OperatorRole::backup, after_recovery<get_backup>},
    {"GET", "/backup/snapshot", OperatorRole::backup, after_recovery<get_backup>},
    {"GET", "/backup/executable", OperatorRole::backup, after_recovery<get_backup>},

    {"POST", "/snapshot", OperatorRole::change, node_page<&AdminHandlers::snapshot, true>},
    {"POST", "/snapshot/saved", OperatorRole::change, node_page<&AdminHandlers::saved_snapshot>},
    {"POST", "/clock/accept", OperatorRole::change, node_page<&AdminHandlers::accept_clock>},
    {"POST", "/upgrade", OperatorRole::change, after_recovery<post_upgrade>},
    {"POST", "/cluster/add", OperatorRole::change, after_recovery<serve_cluster>},
    {"POST", "/cluster/promote", OperatorRole::change, after_recovery<serve_cluster>},
    {"POST", "/cluster/remove", OperatorRole::change, after_recovery<serve_cluster>},
    {"POST", "/cluster/transfer", OperatorRole::change, after_recovery<serve_cluster>},
    {"POST", "/cluster/skip", OperatorRole::change, after_recovery<serve_cluster>},
    {"POST", "/cluster/resolve", OperatorRole::change, after_recovery<serve_cluster>},
    {"POST", "/cluster/unban", OperatorRole::change, after_recovery<serve_cluster>},
    {"POST", "/cluster/unfence", OperatorRole::change, after_recovery<serve_cluster>},
    {"POST", "/cluster/block", OperatorRole::change, after_recovery<serve_cluster>},
    {"POST", "/cluster/unblock", OperatorRole::change, after_recovery<serve_cluster>},
    {"POST", "/cluster/compact", OperatorRole::change, after_recovery<serve_cluster>},
    {"POST", "/cluster/save", OperatorRole::change, after_recovery<serve_cluster>},
    {"POST", "/cluster/dismiss", OperatorRole::change, after_recovery<serve_cluster>},
};

bool matches_path(std::string_view pattern, std::string_view path) {
  if (!pattern.ends_with('*')) return path == pattern;
  pattern.remove_suffix(1);
  return path.starts_with(pattern) && !path.substr(pattern.size()).contains('/');
}

}  // namespace

std::span<const AdminEndpoint> admin_endpoints() {
  return admin_endpoint_table;
}

const AdminEndpoint* find_admin_endpoint(const HttpRequest& request, OperatorRoles roles) {
  const std::string_view method = request.method == "HEAD" ? std::string_view("GET") : request.method;
  const bool has_details = request.path == "/status" && (!request.query.empty() || roles.allow(OperatorRole::read));
  const std::string_view path = has_details ? detailed_status_path : request.path;

  const auto* const found = std::ranges::find_if(admin_endpoint_table, [&](const AdminEndpoint& each) {
    return each.method == method && matches_path(each.path, path);
  });
  return found == std::end(admin_endpoint_table) ? nullptr : found;
}

// Query parameters are ignored, because a metrics scraper may send the same parameters to all of its targets.
HttpResponse route_monitoring(const AdminHandlers& handlers, const HttpRequest& request) {
  const AdminEndpoint* const endpoint = find_admin_endpoint(request, {});
  if (endpoint == nullptr || endpoint->handler != get_monitoring) return {404};
  if (request.path == "/metrics") return {200, handlers.metrics(), "text/plain; version=0.0.4"};

  const Check check = request.path == "/livez" ? live_check : request.path == "/readyz" ? ready_check : quorum_check;
  const Symptoms symptoms = handlers.health();
  const Symptom* const failing = symptoms.first_failing(check);
  return failing == nullptr ? HttpResponse{200, "ok\n"} : HttpResponse{503, failing->detail + "\n"};
}

}  // namespace lockstep
