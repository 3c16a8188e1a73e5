// SPDX-License-Identifier: Apache-2.0
#include "tools/dev/dev_cluster.hpp"

#include <fcntl.h>
#include <fmt/format.h>

#include <algorithm>
#include <cstdlib>
#include <filesystem>
#include <fstream>

#include "base/text.hpp"
#include "server/admin/admin_client.hpp"

namespace lockstep {
namespace {

using DevClock = std::chrono::steady_clock;

/// Returns the executable of this process. Prefers the real path, which gives the node processes a readable name,
/// unless a rebuild has replaced that file.
std::string own_executable() {
  std::error_code ignored;
  const std::string path = std::filesystem::read_symlink("/proc/self/exe", ignored);
  return std::filesystem::equivalent(path, "/proc/self/exe", ignored) ? path : "/proc/self/exe";
}

/// Returns true if SIGHUP is ignored, as under `nohup`. The caller must then not block SIGHUP: Linux queues a blocked
/// signal even if it is ignored, so a hangup would stop the cluster.
bool ignores_hangup() {
  struct sigaction action{};
  return ::sigaction(SIGHUP, nullptr, &action) == 0 && action.sa_handler == SIG_IGN;
}

}  // namespace

DevCluster::DevCluster(const DevOptions& options, DevObserver& observer)
    : options_(options), observer_(observer), signals_{SIGTERM, SIGINT, ignores_hangup() ? SIGTERM : SIGHUP} {}

bool DevCluster::uses_client_tls() {
  const char* const certificate = std::getenv("LOCKSTEP_CLIENTS_CERTIFICATE");
  return certificate != nullptr && *certificate != '\0';
}

std::string DevCluster::addresses(DevPortIndex port) const {
  return join(nodes_, ",", [&](const DevNode& node) { return node.ports[port].address(); });
}

Result<ExitCode> DevCluster::run() {
  std::signal(SIGPIPE, SIG_IGN);
  std::signal(SIGCHLD, SIG_DFL);
  LOCKSTEP_TRY(directory_.open(options_.data, options_.nodes));
  const Result<ExitCode> code = supervise();
  if (is_ready_) observer_.on_stopping();
  const Result<void> stopped = stop();
  if (!code || startup_failure_) return code;
  LOCKSTEP_TRY(stopped);
  LOCKSTEP_TRY(observer_.on_stopped());
  return code;
}

Result<ExitCode> DevCluster::supervise() {
  for (std::uint32_t id = 1; id <= directory_.nodes(); ++id) {
    nodes_.emplace_back().id = id;
    LOCKSTEP_TRY(reserve_ports(nodes_.back()));
  }
  for (DevNode& node : nodes_) LOCKSTEP_TRY(start(node));
  // Limit the wait for a leader. If the members have halted because a handler keeps crashing, no leader will ever
  // accept requests.
  const auto leader_deadline = DevClock::now() + std::chrono::seconds(30);
  while (!signals_.wait(is_ready_ ? 100 : 20)) {
    for (DevNode& node : nodes_) {
      LOCKSTEP_TRY(watch(node));
      if (startup_failure_) return *startup_failure_;
    }
    LOCKSTEP_TRY(find_leader());
    if (!is_ready_ && std::ranges::all_of(nodes_, &DevNode::is_serving) &&
        (leader_ != 0 || DevClock::now() > leader_deadline)) {
      is_ready_ = true;
      LOCKSTEP_TRY(observer_.on_ready());
      if (!options_.exec.empty()) LOCKSTEP_TRY(start_command());
    }
    if (const auto status = command_.poll()) return static_cast<ExitCode>(status->shell_status());
  }
  return options_.exec.empty() ? ExitCode::success : ExitCode::incomplete;
}

Result<void> DevCluster::reserve_ports(DevNode& node) const {
  for (const DevPort& kind : ports()) {
    auto port = ReservedPort::take(options_.free_ports ? 0 : static_cast<std::uint16_t>(kind.first + node.id - 1));
    if (!port) port = ReservedPort::take(0);
    if (!port) return system_failure("bind", "a port on 127.0.0.1", errno);
    node.ports.push_back(std::move(*port));
  }
  return {};
}

Result<void> DevCluster::start(DevNode& node) {
  const auto path = [&](const char* suffix) { return directory_.node_path(node.id, suffix); };
  LOCKSTEP_TRY(directory_.write_config(node.id, addresses(admin_port)));
  ::unlink(path(".json").c_str());
  std::vector<std::string> argv{program_invocation_name, "serve", "--config=" + path(".toml"), "--data=" + path(""),
                                "--ready-file=" + path(".json")};
  for (std::size_t i = 0; i < ports().size(); ++i)
    argv.push_back(fmt::format("{}={}", dev_ports[i].flag, node.ports[i].address()));
  if (!options_.releases.empty()) argv.push_back("--releases=" + options_.releases);
  node.log_start = std::max<std::streamoff>(std::ifstream(path(".log"), std::ios::ate).tellg(), 0);
  const Descriptor log_file(::open(path(".log").c_str(), O_WRONLY | O_CREAT | O_APPEND | O_CLOEXEC, 0666));
  if (!log_file.is_open()) return system_failure("open", path(".log"), errno);
  // In its own process group, the node does not receive Ctrl-C, so that stop() decides the order.
  node.process = LOCKSTEP_TRY(
      ChildProcess::start({.file = own_executable(),
                           .arguments = std::move(argv),
                           .descriptors = {{STDOUT_FILENO, log_file.get()}, {STDERR_FILENO, log_file.get()}},
                           .own_process_group = true,
                           .reset_signals = true}));
  return {};
}

Result<void> DevCluster::watch(DevNode& node) {
  if (node.process.pid() == 0) return DevClock::now() < node.restart_at ? Result<void>{} : start(node);
  if (const auto status = node.process.poll()) {
    if (!is_ready_) {
      startup_failure_ = status->code != 0 ? static_cast<ExitCode>(status->code) : ExitCode::system_error;
      observer_.on_failed_start(node, *status, *startup_failure_);
      return {};
    }
    const auto longer_pause = std::min(2 * node.restart_pause, DevNode::longest_restart_pause);
    node.restart_pause = node.is_serving ? DevNode::first_restart_pause : longer_pause;
    node.is_serving = false;
    node.restart_at = DevClock::now() + node.restart_pause;
    return observer_.on_exit(node, *status);
  }
  if (node.is_serving || ::access(directory_.node_path(node.id, ".json").c_str(), F_OK) != 0) return {};
  node.is_serving = true;
  // The node has data now, so remove `bootstrap` (permission to create a new cluster) from its configuration file.
  LOCKSTEP_TRY(directory_.write_config(node.id, addresses(admin_port)));
  if (!is_ready_) return {};
  return observer_.on_restart(node);
}

Result<void> DevCluster::find_leader() {
  const auto leads = [&](const DevNode& node) {
    if (!node.is_serving || nodes_.size() == 1) return node.is_serving;
    const auto status = get_status(io::Endpoint{.port = node.ports[admin_port].port()}, 1000);
    return status && status->cluster.accepts_requests;
  };
  if (leader_ != 0 && leads(nodes_[leader_ - 1])) return {};
  const auto found = std::ranges::find_if(nodes_, leads);
  const std::uint32_t leader = found == nodes_.end() ? 0 : found->id;
  if (leader == leader_) return {};
  leader_ = leader;
  if (leader == 0) return directory_.write_leader(0);
  LOCKSTEP_TRY(directory_.write_leader(found->process.pid()));
  if (!is_ready_ || nodes_.size() == 1) return {};
  return observer_.on_new_leader(*found);
}

Result<void> DevCluster::start_command() {
  ::setenv("DEV_CONNECT", addresses(native_port).c_str(), 1);
  ::setenv("DEV_ADMIN", addresses(admin_port).c_str(), 1);
  ::setenv("DEV_URL",
           ((uses_client_tls() ? "https://" : "http://") + nodes_.front().ports[http_port].address()).c_str(), 1);
  command_ = LOCKSTEP_TRY(
      ChildProcess::start({.file = "/bin/sh", .arguments = {"sh", "-c", options_.exec}, .reset_signals = true}));
  return {};
}

/// Stops the nodes one at a time. The leader stops first, because it needs its followers to commit its pending
/// requests.
Result<void> DevCluster::stop() {
  command_.signal(SIGTERM);
  Result<void> result;
  bool is_forced = false;
  for (std::size_t i = 0; i < nodes_.size(); ++i) {
    DevNode& node = nodes_[(std::max(leader_, 1U) - 1 + i) % nodes_.size()];
    node.process.signal(SIGTERM);
    node.process.signal(SIGCONT);
    const auto deadline = DevClock::now() + std::chrono::seconds(60);
    while (node.process.pid() != 0) {
      is_forced = is_forced || signals_.wait(10) || DevClock::now() > deadline;
      if (is_forced) node.process.signal(SIGKILL);
      if (const auto status = node.process.poll(); status && status->shell_status() != 0 && node.is_serving)
        result =
            fail(ErrorCode::io, fmt::format("node {} {} while stopping:{}", node.id, status->text(), log_tail(node)));
    }
  }
  return result;
}

std::string DevCluster::log_tail(const DevNode& node) const {
  std::ifstream file(directory_.node_path(node.id, ".log"));
  file.seekg(node.log_start);
  std::deque<std::string> lines;
  for (std::string line; std::getline(file, line);) {
    lines.push_back("\n  " + line);
    if (lines.size() > 20) lines.pop_front();
  }
  return join(lines, "");
}

}  // namespace lockstep
