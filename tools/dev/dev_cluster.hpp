// SPDX-License-Identifier: Apache-2.0
#pragma once

/// DevCluster runs the nodes of the `dev` command as child processes, and restarts those that exit. It blocks the
/// signals that stop it. Single-threaded.

#include <chrono>
#include <deque>
#include <ios>
#include <optional>
#include <span>
#include <string>
#include <vector>

#include "base/child_process.hpp"
#include "base/exit_code.hpp"
#include "server/host/signals.hpp"
#include "tools/dev/dev_directory.hpp"

namespace lockstep {

struct DevOptions {
  std::uint32_t nodes = 0;
  std::string data;
  std::string releases;
  std::string exec;
  bool free_ports = false;
  bool serves_resp = false;
};

struct DevPort {
  const char* name;
  const char* flag;     ///< The `serve` option that sets this port.
  std::uint16_t first;  ///< The default port of node 1.
};
inline constexpr DevPort dev_ports[] = {
    {"native", "--listen", 7070}, {"http", "--http", 8080}, {"admin", "--admin", 9000}, {"resp", "--resp", 6379}};
enum DevPortIndex : std::size_t { native_port, http_port, admin_port, resp_port };

struct DevNode {
  static constexpr std::chrono::seconds first_restart_pause{3};
  static constexpr std::chrono::seconds longest_restart_pause{48};

  std::uint32_t id = 0;
  std::vector<ReservedPort> ports;  ///< Indexed by DevPortIndex.
  ChildProcess process;
  bool is_serving = false;
  std::chrono::seconds restart_pause = first_restart_pause;
  std::chrono::steady_clock::time_point restart_at;
  std::streamoff log_start = 0;  ///< Size of the log before the latest start.
};

/// Receives the events of a DevCluster. An error stops the cluster.
class DevObserver {
 public:
  virtual ~DevObserver() = default;
  /// All nodes serve. The other events, except a failed start, follow this one.
  [[nodiscard]] virtual Result<void> on_ready() = 0;
  virtual void on_failed_start(const DevNode& node, ExitStatus status, ExitCode code) = 0;
  [[nodiscard]] virtual Result<void> on_exit(const DevNode& node, ExitStatus status) = 0;
  [[nodiscard]] virtual Result<void> on_restart(const DevNode& node) = 0;
  [[nodiscard]] virtual Result<void> on_new_leader(const DevNode& node) = 0;
  virtual void on_stopping() = 0;
  [[nodiscard]] virtual Result<void> on_stopped() = 0;
};

class DevCluster {
 public:
  /// Both arguments must outlive the cluster.
  DevCluster(const DevOptions& options, DevObserver& observer);

  /// Returns after a signal, or when the --exec command has ended. Stops the nodes in any case.
  Result<ExitCode> run();

  [[nodiscard]] const DevDirectory& directory() const { return directory_; }
  [[nodiscard]] const std::deque<DevNode>& nodes() const { return nodes_; }
  /// Returns the ports that each node has.
  [[nodiscard]] std::span<const DevPort> ports() const { return {dev_ports, options_.serves_resp ? 4U : 3U}; }
  /// Returns the ID of the node that accepts requests, or 0.
  [[nodiscard]] std::uint32_t leader() const { return leader_; }
  [[nodiscard]] static bool uses_client_tls();
  /// Returns the last lines that the node logged since its latest start, each after a newline.
  [[nodiscard]] std::string log_tail(const DevNode& node) const;

 private:
  Result<ExitCode> supervise();
  Result<void> reserve_ports(DevNode& node) const;
  Result<void> start(DevNode& node);
  Result<void> watch(DevNode& node);
  Result<void> find_leader();
  Result<void> start_command();
  Result<void> stop();
  [[nodiscard]] std::string addresses(DevPortIndex port) const;

  const DevOptions& options_;
  DevObserver& observer_;
  const BlockedSignals signals_;
  DevDirectory directory_;  // Destroyed after the processes that use it.
  std::deque<DevNode> nodes_;
  ChildProcess command_;
  std::uint32_t leader_ = 0;
  bool is_ready_ = false;
  std::optional<ExitCode> startup_failure_;
};

}  // namespace lockstep
