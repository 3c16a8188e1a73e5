// SPDX-License-Identifier: Apache-2.0
#include "server/node/node.hpp"

#include <unistd.h>

#include <algorithm>
#include <cstdint>
#include <utility>
#include <vector>

#include "base/log.hpp"
#include "server/startup/node_recovery.hpp"

namespace lockstep {

Result<std::unique_ptr<Node>> Node::open(const Application& application, const resp::Application* resp,
                                         const NodeConfig& config, Clock& clock, const ReactorFactory& make_reactor,
                                         const StartProgress& progress, ReleaseHandover* handover) {
  NodeConfig resolved = config;
  resolved.perimeters = perimeter_count(config, host_limits());
  std::vector<std::unique_ptr<io::Reactor>> reactors(resolved.perimeters);
  const ThreadLayout layout(resolved);
  for (auto& reactor : reactors) {
    const bool is_first = &reactor == &reactors[0];
    // Reserve extra connections so that clients cannot crowd out peers.
    reactor =
        LOCKSTEP_TRY(make_reactor({.max_connections = config.max_connections + cluster::PeerMesh::max_peer_connections,
                                   .changes_owner = is_first && layout.is_shared(),
                                   .sqpoll_cpu = is_first ? config.sqpoll_cpu : -1}));
  }
  LOCKSTEP_TRY(validate(config));
  auto env = std::make_unique<NodeEnvironment>(application, resp, resolved, layout, clock, std::move(reactors));
  auto directory = std::make_unique<LockedDirectory>(env->disk(), config.data);

  ReleaseHandover unused;
  if (handover == nullptr) handover = &unused;
  RecoveredNode recovered = LOCKSTEP_TRY(recover_node(*env, *directory, progress, *handover));
  std::unique_ptr<Node> node =
      LOCKSTEP_TRY(recovered.state == nullptr ? open_repair_node(*env, std::move(recovered))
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
