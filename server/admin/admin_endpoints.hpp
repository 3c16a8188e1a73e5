// SPDX-License-Identifier: Apache-2.0
#pragma once

/// The table of the admin port's endpoints. Each has a method, a path, the role that it needs, and a handler. A request
/// reaches a handler only through this table. An endpoint rejects the parameters that it does not support, so that no
/// caller assumes that they took effect. All functions are thread-safe.

#include <cstdint>
#include <functional>
#include <map>
#include <optional>
#include <span>
#include <string>
#include <string_view>

#include "base/error.hpp"
#include "runtime/authentication/operator_roles.hpp"
#include "runtime/core/conditions.hpp"
#include "server/admin/http.hpp"
#include "server/admin/membership_proof.hpp"
#include "server/config/config.hpp"

namespace lockstep {

/// Handles a verb of /cluster, such as "add". An empty `verb` returns the outcome of the previous membership change.
using ClusterHandler = std::function<std::string(
    const std::string& verb, const std::map<std::string, std::string>& parameters, const OperatorName& caller)>;

/// Functions that produce the response bodies. Called on the server's threads, concurrently with the running node.
struct AdminHandlers {
  std::function<std::string()> metrics;
  std::function<std::string(bool has_details)> status;
  std::function<std::string()> hash;  ///< Empty while the node recovers. All but /status then return 503.
  std::function<std::string(bool request)> snapshot;  ///< Returns snapshot status; `request` also starts a snapshot.
  ClusterHandler cluster = {};                        ///< Serves /cluster. If empty, /cluster returns 404.
  /// Serves /hash/actors?after=BATCH&last=BATCH, which returns the hashes of each actor that ran in that range.
  std::function<std::string(std::uint64_t after, std::uint64_t last)> actor_hashes = {};
  std::function<Symptoms()> health = {};           ///< Serves /livez, /readyz and /quorumz.
  std::function<std::string()> accept_clock = {};  ///< Serves POST /clock/accept.
  std::function<std::string(std::map<std::string, std::string>, const OperatorName& caller)> upgrade = {};
  HttpServer::Handler backup = {};  ///< Serves GET /backup and the paths below it.
  std::function<std::string()> traffic = {};
  /// Serves /principal?issuer=ISSUER&subject=SUBJECT.
  std::function<Result<Principal>(const std::string& issuer, const std::string& subject)> principal = {};
  /// Serves POST /snapshot/saved, which starts a snapshot after a save of all hosted objects.
  std::function<std::string()> saved_snapshot = {};
};

/// Answers a request for /metrics or a probe. Returns status 404 for anything else.
[[nodiscard]] HttpResponse route_monitoring(const AdminHandlers& handlers, const HttpRequest& request);

/// The parts of a node from which the endpoints answer.
struct AdminSite {
  AdminHandlers handlers;
  std::string data;
  HttpServer::Handler console = {};
  std::optional<MembershipKey> key = {};  ///< Empty unless the node is a cluster member.
};

struct AdminRequest {
  const AdminSite& site;
  const HttpRequest& http;
  const OperatorName& caller;
};

/// Who may use an endpoint without a token.
enum class OpenTo : std::uint8_t { nobody, local_plain_http, everyone };

struct AdminEndpoint {
  using Handler = HttpResponse (*)(const AdminRequest&);

  /// This is the only constructor, so an endpoint without a role does not compile.
  consteval AdminEndpoint(std::string_view its_method, std::string_view its_path, OperatorRole its_role,
                          Handler its_handler, OpenTo also_open_to = OpenTo::nobody)
      : method(its_method), path(its_path), role(its_role), handler(its_handler), open_to(also_open_to) {}

  std::string_view method;  ///< GET includes HEAD.
  std::string_view path;    ///< A final * stands for one segment.
  OperatorRole role;
  Handler handler;
  OpenTo open_to;
};

[[nodiscard]] std::span<const AdminEndpoint> admin_endpoints();

/// Returns null if no endpoint matches. `roles` only decide whether /status has the details.
[[nodiscard]] const AdminEndpoint* find_admin_endpoint(const HttpRequest& request, OperatorRoles roles);

}  // namespace lockstep
