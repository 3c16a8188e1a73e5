// SPDX-License-Identifier: Apache-2.0
#pragma once

/// The node's admin HTTP server. Serves GET /metrics (Prometheus text) and /status, /traffic, /hash and /snapshot
/// (JSON). POST /snapshot requests a snapshot. POST /cluster/VERB changes the membership, skips a crashing handler call
/// or resolves a stuck call. /bundle serves the diagnostic data saved after a state divergence, /backup feeds `backup
/// run`, and /ui/ serves the web console.
///
/// Runs on its own threads, off the message path. Requests are limited in size and time. Unknown paths return 404.
/// Unsupported parameters return 400, except on /metrics, /livez and /readyz. AdminAccess checks each request first.

#include <functional>
#include <map>
#include <memory>
#include <string>

#include "base/error.hpp"
#include "runtime/core/conditions.hpp"
#include "runtime/io/sockets.hpp"
#include "server/admin/admin_access.hpp"
#include "server/admin/http.hpp"
#include "server/config/config.hpp"

namespace lockstep {

/// Handles a membership change such as "add". An empty `verb` returns the outcome of the previous change.
using ClusterHandler =
    std::function<std::string(const std::string& verb, const std::map<std::string, std::string>& parameters)>;

/// Functions that produce the response bodies. Called on the server's threads, concurrently with the running node.
struct AdminHandlers {
  std::function<std::string()> metrics;
  std::function<std::string(bool has_token)> status;
  std::function<std::string()> hash;  ///< Empty while the node recovers. All but /status then return 503.
  std::function<std::string(bool request)> snapshot;  ///< Returns snapshot status; `request` also starts a snapshot.
  ClusterHandler cluster = {};                        ///< Serves /cluster. If empty, /cluster returns 404.
  /// Serves /hash/actors?after=BATCH&last=BATCH, which returns the hashes of each actor that ran in that range.
  std::function<std::string(std::uint64_t after, std::uint64_t last)> actor_hashes = {};
  std::function<Symptoms()> health = {};           ///< Serves /livez, /readyz and /quorumz.
  std::function<std::string()> accept_clock = {};  ///< Serves POST /clock/accept.
  std::function<std::string(std::map<std::string, std::string>)> upgrade = {};  ///< Serves POST /upgrade.
  HttpServer::Handler backup = {};  ///< Serves GET /backup and the paths below it.
  std::function<std::string()> traffic = {};
  /// Serves /principal?issuer=ISSUER&subject=SUBJECT.
  std::function<Result<Principal>(const std::string& issuer, const std::string& subject)> principal = {};
  /// Serves POST /snapshot/saved, which starts a snapshot after a save of all hosted objects.
  std::function<std::string()> saved_snapshot = {};
};

/// Answers a request for /metrics or a probe. Returns status 404 for anything else.
[[nodiscard]] HttpResponse route_monitoring(const AdminHandlers& handlers, const HttpRequest& request);

class AdminServer {
 public:
  /// Binds `config.admin` and starts serving. Port 0 picks a free port. Also writes an access token for clients on this
  /// host to the data directory (see admin_access.hpp).
  [[nodiscard]] static Result<std::unique_ptr<AdminServer>> start(const NodeConfig& config, AdminHandlers handlers,
                                                                  HttpTimeouts timeouts = {});
  [[nodiscard]] const io::Endpoint& endpoint() const { return endpoint_; }
  [[nodiscard]] Descriptor copy_listener() const { return http_->copy_listener(); }

  /// These two functions read the files named in the [admin] settings. After an error, the previous token or
  /// certificate stays in use.
  [[nodiscard]] Result<void> load_token(const NodeConfig& config);
  [[nodiscard]] Result<void> load_certificate(const NodeConfig& config);
  /// Returns the expiry of the certificate in use, in Unix seconds, or 0 without a certificate.
  [[nodiscard]] std::int64_t certificate_expiry_s() const { return certificate_expiry_s_; }

 private:
  AdminServer(const NodeConfig& config, int listener)
      : access_(config.data, listener), data_(config.data), console_(config.console) {}
  [[nodiscard]] HttpResponse route(const AdminHandlers& handlers, const HttpRequest& request);
  [[nodiscard]] HttpResponse answer(const AdminHandlers& handlers, const HttpRequest& request);

  AdminAccess access_;
  std::string data_;
  decltype(NodeConfig::console) console_;
  io::Endpoint endpoint_;
  std::int64_t certificate_expiry_s_ = 0;
  std::unique_ptr<HttpServer> http_;  // Destroyed first, because its threads use the other members.
};

}  // namespace lockstep
