// SPDX-License-Identifier: Apache-2.0
#pragma once

/// The process's interface to service managers: the monitoring port, systemd notifications and reloads. A Service
/// outlives each Node that the process opens, so health checks are also answered during recovery. Use it on the thread
/// that opens the node.

#include <memory>
#include <mutex>
#include <string>

#include "server/admin/admin_server.hpp"
#include "server/host/service_notifier.hpp"
#include "server/node/node.hpp"

namespace lockstep {

class Service {
 public:
  Service();

  /// Announces that a node is being opened. The first call binds the monitoring port, if one is configured.
  [[nodiscard]] Result<void> begin_recovery(const NodeConfig& config);
  /// Reports the metrics and health of `node`, which must exist until detach() or the destructor is called.
  void attach(const Node& node);
  void detach();
  /// Handles SIGHUP and logs the outcome.
  void reload(Node& node);

  [[nodiscard]] ServiceNotifier& notifier() { return notifier_; }
  /// Returns the bound monitoring address, or an empty string.
  [[nodiscard]] const std::string& monitoring_address() const { return monitoring_address_; }

 private:
  void set_handlers(AdminHandlers handlers);
  [[nodiscard]] bool is_live();

  std::mutex mutex_;  // Guards handlers_. It is held while a handler runs.
  AdminHandlers handlers_;
  std::string monitoring_address_;
  std::unique_ptr<HttpServer> monitoring_;
  ServiceNotifier notifier_;
};

}  // namespace lockstep
