// SPDX-License-Identifier: Apache-2.0
#pragma once

/// Serves /metrics, /livez and /readyz for a long-running command that is not a node. Its own threads answer from the
/// latest report, so they never wait for the command.

#include <functional>
#include <memory>
#include <mutex>
#include <string>
#include <vector>

#include "base/log.hpp"
#include "base/metrics.hpp"
#include "runtime/io/sockets.hpp"
#include "server/admin/admin_access.hpp"
#include "server/admin/admin_server.hpp"
#include "server/admin/metrics.hpp"

namespace lockstep {

class MonitoringServer {
 public:
  struct Report {
    /// Runs for each request, so that a lag keeps growing if the command hangs. It runs on another thread.
    std::function<std::vector<Sample>()> samples;
    std::string problem;  ///< Why the command is not ready, or empty.
  };

  /// Call publish() first. `subject` is that of the log line with the address.
  [[nodiscard]] Result<void> listen(const std::string& address, const char* subject) {
    const auto at = LOCKSTEP_TRY(parse_endpoint(address));
    auto listener = LOCKSTEP_TRY(io::open_listener({.host = at.host, .port = at.port, .shared = false}));
    checks_host_ = is_loopback(at);
    server_ =
        LOCKSTEP_TRY(HttpServer::start(std::move(listener.socket), std::bind_front(&MonitoringServer::answer, this)));
    log(LogLevel::info, subject, "monitoring on {}", listener.bound.text());
    return {};
  }
  void publish(Report report) {
    const std::lock_guard lock(mutex_);
    report_ = std::move(report);
  }

 private:
  HttpResponse answer(const HttpRequest& request) {
    if (const auto rejection = reject_web_page(request, checks_host_)) return *rejection;
    const std::lock_guard lock(mutex_);
    AdminHandlers handlers;
    handlers.metrics = [this] { return prometheus_text(report_.samples()); };
    handlers.health = [this] {
      return report_.problem.empty() ? Symptoms() : Symptoms(Condition::behind, report_.problem);
    };
    return route_monitoring(handlers, request);
  }

  bool checks_host_ = false;
  std::mutex mutex_;  // Guards report_.
  Report report_;
  std::unique_ptr<HttpServer> server_;  // Destroyed first, because its threads use the other members.
};

}  // namespace lockstep
