// SPDX-License-Identifier: Apache-2.0
#include "server/node/service.hpp"

#include <mutex>
#include <utility>

#include "base/log.hpp"
#include "runtime/io/sockets.hpp"

namespace lockstep {
namespace {

AdminHandlers handlers_without_node(const char* reason) {
  AdminHandlers handlers;
  handlers.metrics = [] { return std::string(); };
  handlers.health = [reason] { return Health{.not_ready = reason}; };
  return handlers;
}

}  // namespace

Service::Service()
    : handlers_(handlers_without_node("the node is starting")), notifier_([this] { return is_live(); }) {}

Result<void> Service::begin_recovery(const NodeConfig& config) {
  set_handlers(handlers_without_node("the node is recovering"));
  notifier_.recovering();
  if (monitoring_ || config.monitoring.empty()) return {};
  const auto at = LOCKSTEP_TRY(parse_endpoint(config.monitoring));
  auto listener = LOCKSTEP_TRY(io::open_listener(at));
  const auto answer = [this, checks_host = is_loopback(at)](const HttpRequest& request) {
    if (const auto rejection = reject_web_page(request, checks_host)) return *rejection;
    const std::lock_guard lock(mutex_);
    return route_monitoring(handlers_, request);
  };
  monitoring_ = LOCKSTEP_TRY(HttpServer::start(std::move(listener.socket), answer));
  monitoring_address_ = listener.bound.text();
  log(LogLevel::info, "node", "monitoring on {}", monitoring_address_);
  return {};
}

void Service::attach(const Node& node) {
  set_handlers(node.admin_handlers());
  if (node.native_endpoint().port != 0) notifier_.ready("running");
}

void Service::detach() {
  set_handlers(handlers_without_node("the node is stopping"));
}

void Service::reload(Node& node) {
  notifier_.reloading();
  reopen_log();
  bool is_complete = true;
  for (const Result<void>& result : node.reload()) {
    if (result) continue;
    is_complete = false;
    log(LogLevel::error, "node", "reload failed, so the previous credentials stay in use: {}", result.error().message);
  }
  if (is_complete) log(LogLevel::info, "node", "reloaded the credentials and reopened the logs");
  notifier_.ready(is_complete ? "running" : "running; the last reload failed");
}

void Service::set_handlers(AdminHandlers handlers) {
  const std::lock_guard lock(mutex_);
  handlers_ = std::move(handlers);
}

bool Service::is_live() {
  const std::lock_guard lock(mutex_);
  return handlers_.health().is_live();
}

}  // namespace lockstep
