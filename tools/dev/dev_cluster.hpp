// SPDX-License-Identifier: Apache-2.0
#pragma once

/// DevCluster runs the nodes of the `dev` command as child processes, and restarts those that exit. With several
/// groups, it also runs their relay. It blocks the signals that stop it. Single-threaded.

#include <chrono>
#include <deque>
#include <functional>
#include <ios>
#include <optional>
#include <span>
#include <string>
#include <string_view>
#include <vector>

#include "base/child_process.hpp"
#include "base/exit_code.hpp"
#include "server/host/signals.hpp"
#include "tools/dev/dev_directory.hpp"

namespace lockstep {

inline constexpr std::size_t max_dev_groups = 9;
/// The start of the name of a temporary data directory.
inline constexpr std::string_view dev_directory_prefix = "lockstep-dev";

struct DevOptions {
  std::uint32_t nodes = 0;
  std::string data;
  std::string releases;
  std::string exec;
  std::vector<std::string> groups;  ///< Empty for one group without a name or a relay.
  Principal relay = anonymous;
  bool free_ports = false;
  bool serves_resp = false;
  bool sign_in = false;
};

struct DevPort {
  const char* name;
  const char* flag;     ///< The `serve` option that sets this port.
  std::uint16_t first;  ///< The default port of node 1.
};
inline constexpr DevPort dev_ports[] = {
    {"native", "--listen", 7070}, {"http", "--http", 8080}, {"admin", "--admin", 9000}, {"resp", "--resp", 6379}};
enum DevPortIndex : std::size_t { native_port, http_port, admin_port, resp_port };

struct DevProcess {
  static constexpr std::chrono::seconds first_restart_pause{3};
  static constexpr std::chrono::seconds longest_restart_pause{48};

  std::string title;  ///< Such as "node 2", "node 2 of eu" or "the relay".
  std::string path;   ///< Of its log and its ready file, without the extension.
  std::string group = {};
  std::uint32_t id = 0;                  ///< 0 for the relay.
  std::vector<ReservedPort> ports = {};  ///< Indexed by DevPortIndex. The relay has only its monitoring port.
  ChildProcess process = {};
  bool is_serving = false;
  std::chrono::seconds restart_pause = first_restart_pause;
  std::chrono::steady_clock::time_point restart_at = {};
  std::streamoff log_start = 0;  ///< Size of the log before the latest start.

  /// Returns the last lines that the process logged since its latest start, each after a newline.
  [[nodiscard]] std::string log_tail() const;
};

struct DevGroup {
  std::string name;
  DevDirectory directory;  // Destroyed after the processes that use it.
  std::deque<DevProcess> nodes;
  std::uint32_t leader = 0;  ///< The ID of the node that accepts requests, or 0.

  [[nodiscard]] std::string addresses(DevPortIndex port) const;
};

/// Receives the events of a DevCluster. An error stops the cluster.
class DevObserver {
 public:
  virtual ~DevObserver() = default;
  /// All nodes serve, and their groups are linked. The other events, except a failed start, follow this one.
  [[nodiscard]] virtual Result<void> on_ready() = 0;
  virtual void on_failed_start(const DevProcess& node, ExitStatus status, ExitCode code) = 0;
  [[nodiscard]] virtual Result<void> on_exit(const DevProcess& node, ExitStatus status) = 0;
  [[nodiscard]] virtual Result<void> on_restart(const DevProcess& node) = 0;
  [[nodiscard]] virtual Result<void> on_new_leader(const DevProcess& node) = 0;
  virtual void on_stopping() = 0;
  [[nodiscard]] virtual Result<void> on_stopped() = 0;
};

class DevCluster {
 public:
  /// Both arguments must outlive the cluster.
  DevCluster(const DevOptions& options, DevObserver& observer);
  ~DevCluster();

  /// Returns after a signal, or when the --exec command has ended. Stops the nodes in any case.
  Result<ExitCode> run();

  /// Returns the directory that holds all data and logs.
  [[nodiscard]] const std::string& path() const { return path_; }
  [[nodiscard]] bool is_temporary() const { return options_.data.empty(); }
  [[nodiscard]] const std::deque<DevGroup>& groups() const { return groups_; }
  [[nodiscard]] const std::optional<DevProcess>& relay() const { return relay_; }
  /// Returns the ports that each node has.
  [[nodiscard]] std::span<const DevPort> ports() const { return {dev_ports, options_.serves_resp ? 4U : 3U}; }
  [[nodiscard]] static bool uses_client_tls();

 private:
  Result<void> open_directories();
  Result<void> add_nodes(DevGroup& group, std::size_t index) const;
  Result<ExitCode> supervise();
  Result<void> start_node(const DevGroup& group, DevProcess& node) const;
  Result<void> start_relay();
  Result<void> watch(DevProcess& child, const std::function<Result<void>()>& start);
  Result<void> watch(DevGroup& group);
  Result<void> find_leader(DevGroup& group);
  Result<void> start_command();
  Result<void> stop();

  const DevOptions& options_;
  DevObserver& observer_;
  const BlockedSignals signals_;
  std::string path_;
  std::deque<DevGroup> groups_;
  std::optional<DevProcess> relay_;
  ChildProcess command_;
  bool is_ready_ = false;
  std::optional<ExitCode> startup_failure_;
};

}  // namespace lockstep
