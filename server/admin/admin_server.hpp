// SPDX-License-Identifier: Apache-2.0
#pragma once

/// The node's admin HTTP server, on loopback. Serves GET /metrics (Prometheus text) and /status, /hash and /snapshot
/// (JSON). POST /snapshot requests a snapshot, and POST /cluster/VERB changes the membership or skips an invocation.
///
/// Runs on its own threads, off the message path. Requests are limited in size and time. Unknown paths return 404.
/// Unsupported parameters return 400, except on /metrics.

#include <functional>
#include <map>
#include <memory>
#include <string>

#include "base/error.hpp"
#include "runtime/io/endpoint.hpp"
#include "server/admin/http_server.hpp"

namespace lockstep {

/// Handles a membership change such as "add". An empty `verb` returns the outcome of the previous change.
using ClusterHandler =
    std::function<std::string(const std::string& verb, const std::map<std::string, std::string>& parameters)>;

/// Functions that produce the response bodies. Called on the server's threads, concurrently with the running node.
struct AdminHandlers {
  std::function<std::string()> metrics;
  std::function<std::string()> status;
  std::function<std::string()> hash;
  std::function<std::string(bool request)> snapshot;  ///< Returns snapshot status; `request` also starts a snapshot.
  ClusterHandler cluster = {};                        ///< Serves /cluster. If empty, /cluster returns 404.
  /// Serves /hash/actors?after=BATCH&last=BATCH.
  std::function<std::string(std::uint64_t after, std::uint64_t last)> actor_hashes = {};
};

class AdminServer {
 public:
  /// Binds and starts serving. Port 0 picks a free port.
  [[nodiscard]] static Result<std::unique_ptr<AdminServer>> start(const io::Endpoint& at, AdminHandlers handlers);
  [[nodiscard]] const io::Endpoint& endpoint() const { return endpoint_; }

 private:
  AdminServer() = default;
  std::unique_ptr<HttpServer> http_;
  io::Endpoint endpoint_;
};

}  // namespace lockstep
