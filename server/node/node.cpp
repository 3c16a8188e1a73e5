// SPDX-License-Identifier: Apache-2.0
#include "server/node/node.hpp"

#include <fmt/format.h>
#include <unistd.h>

#include <algorithm>
#include <cstdint>
#include <mutex>
#include <utility>
#include <vector>

#include "base/connection_slots.hpp"
#include "base/log.hpp"
#include "runtime/perimeter/forwarder.hpp"
#include "server/admin/metrics.hpp"
#include "server/admin/node_status.hpp"
#include "server/config/client_ports.hpp"
#include "server/recovery/node_recovery.hpp"

namespace lockstep {

namespace {

/// Reports the progress of a recovery that takes more than a second, in the log and on the admin port.
class RecoveryReporter {
 public:
  explicit RecoveryReporter(const NodeConfig& config) : config_(config) {
    config_.console = {};
    if (!config.is_simulated) thread_.emplace("recovery", std::chrono::seconds(1), [this] { report(); });
  }

  void update(std::uint64_t seq, std::uint64_t last_seq) {
    const std::lock_guard lock(mutex_);
    replay_ = {std::min(seq, last_seq), last_seq};
  }

 private:
  NodeStatus status() {
    const std::lock_guard lock(mutex_);
    const std::string activity =
        replay_.last_seq == 0
            ? "the node is reading its journal and its snapshot"
            : fmt::format("the node is replaying its journal, at seq {} of {}", replay_.seq, replay_.last_seq);
    return {.data = config_.data,
            .conditions = {Condition::replaying, activity},
            .cluster = {.node = config_.cluster_node, .name = config_.cluster_name, .role = "replaying"},
            .replaying = replay_};
  }

  void report() {
    if (reports_++ % 5 == 0) log(LogLevel::info, "node", "{}", status().conditions.why_failing(ready_check));
    if (admin_ != nullptr || config_.admin.empty() || config_.admin.ends_with(":0")) return;

    const auto health = [this] { return status().conditions; };
    // The serving node reports any error, because it binds the same address.
    admin_ = AdminServer::start(config_, {.metrics = [health] { return prometheus_text(health_samples(health())); },
                                          .status = [this](bool) { return encode_status(status()); },
                                          .hash = {},
                                          .snapshot = {},
                                          .health = health})
                 .value_or(nullptr);
  }

  NodeConfig config_;
  std::mutex mutex_;  // Guards replay_.
  NodeStatus::Replay replay_;
  std::uint64_t reports_ = 0;
  std::unique_ptr<AdminServer> admin_;
  std::optional<PeriodicThread> thread_;
};

Result<RecoveredNode> recover_and_report(NodeEnvironment& env, LockedDirectory& directory,
                                         const StartProgress& progress, ReleaseHandover& handover) {
  RecoveryReporter reporter(env.config);
  const auto report = [&](std::uint64_t seq, std::uint64_t last_seq) {
    reporter.update(seq, last_seq);
    return !progress || progress(seq, last_seq);
  };
  return recover_node(env, directory, report, handover);
}

}  // namespace

Result<std::unique_ptr<Node>> Node::open(const Application& application, const NodeConfig& config, Clock& clock,
                                         const ReactorFactory& make_reactor, const StartProgress& progress,
                                         ReleaseHandover* handover) {
  NodeConfig resolved = config;
  resolved.executors = LOCKSTEP_TRY(resolve_executors(application, config.executors));
  resolved.perimeters = perimeter_count(config, host_limits());

  std::vector<std::unique_ptr<io::Reactor>> reactors(resolved.perimeters);
  const ThreadLayout layout(resolved);
  for (auto& reactor : reactors) {
    const bool is_first = &reactor == &reactors[0];
    // Reserve extra connections so that clients cannot crowd out peers.
    const std::uint32_t clients = config.max_connections + ConnectionSlots::max_extra_slots;
    const std::uint32_t client_sockets = may_forward(config) ? 2 * (clients + Forwarder::spare_connections) : clients;
    reactor = LOCKSTEP_TRY(make_reactor({.max_connections = client_sockets + cluster::PeerMesh::max_peer_connections,
                                         .changes_owner = is_first && layout.is_shared(),
                                         .sqpoll_cpu = is_first ? config.sqpoll_cpu : -1}));
  }

  LOCKSTEP_TRY(validate(config));
  auto env = std::make_unique<NodeEnvironment>(application, resolved, layout, clock, std::move(reactors));
  auto directory = std::make_unique<LockedDirectory>(env->disk(), config.data);

  ReleaseHandover unused;
  if (handover == nullptr) handover = &unused;
  RecoveredNode recovered = LOCKSTEP_TRY(recover_and_report(*env, *directory, progress, *handover));
  if (recovered.replica == nullptr) env->read_cache->stop();
  std::unique_ptr<Node> node =
      LOCKSTEP_TRY(recovered.replica == nullptr ? open_repair_node(*env, std::move(recovered))
                                                : open_serving_node(*env, std::move(recovered), *handover));

  directory->keep();
  node->environment_ = std::move(env);
  node->directory_ = std::move(directory);
  return node;
}

Node::Node() = default;
Node::~Node() = default;

std::int64_t Node::join_timeout_ms() const {
  return std::max<std::int64_t>(environment_->config.shutdown_timeout_ms, 5000);
}

PeriodicThread Node::shutdown_deadline(std::int64_t timeout_ms) const {
  const auto end_process = [this] {
    constexpr int system_error_status = 7;
    log(LogLevel::error, "node",
        "{}: cannot shut down cleanly, because the disk or a thread is stalled; exiting now; check the disk, or raise "
        "shutdown_timeout_ms",
        environment_->config.data);
    flush_log();
    ::_exit(system_error_status);
  };
  return {"shutdown", std::chrono::milliseconds(timeout_ms), end_process};
}

}  // namespace lockstep
