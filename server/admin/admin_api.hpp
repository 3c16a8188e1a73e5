// SPDX-License-Identifier: Apache-2.0
#pragma once

/// Renders the admin endpoints of a node that serves clients. The handlers run on the admin server's threads, so they
/// use only values fixed at startup and the components' thread-safe functions.

#include <memory>
#include <span>
#include <string>

#include "runtime/perimeter/perimeter.hpp"
#include "server/admin/admin_server.hpp"
#include "server/admin/health_monitor.hpp"
#include "server/startup/commit_log.hpp"
#include "server/startup/state_machine.hpp"

namespace lockstep {

class AdminApi {
 public:
  using Perimeters = std::span<const std::unique_ptr<Perimeter>>;

  AdminApi(const NodeEnvironment& env, StateMachine& state, CommitLog& commit_log, HealthMonitor& health,
           UpgradeAgent& upgrades, Perimeters perimeters, const io::Endpoint& native, const io::Endpoint& resp,
           const io::Endpoint& http)
      : env_(env),
        state_(state),
        log_(commit_log),
        health_(health),
        upgrades_(upgrades),
        perimeters_(perimeters),
        native_(native),
        resp_(resp),
        http_(http) {}

  /// Returns handlers that each hold a copy of this object. The constructor's arguments must outlive the handlers.
  [[nodiscard]] AdminHandlers handlers() const;

 private:
  [[nodiscard]] std::string metrics() const;
  [[nodiscard]] std::string status() const;
  [[nodiscard]] std::string hashes() const;
  [[nodiscard]] std::string snapshot(bool request) const;
  [[nodiscard]] consensus::Status member_status() const;
  [[nodiscard]] std::uint64_t executed_batch() const;
  [[nodiscard]] bool is_status_stale() const;

  const NodeEnvironment& env_;
  StateMachine& state_;
  CommitLog& log_;
  HealthMonitor& health_;
  UpgradeAgent& upgrades_;
  Perimeters perimeters_;
  const io::Endpoint& native_;
  const io::Endpoint& resp_;
  const io::Endpoint& http_;
};

}  // namespace lockstep
