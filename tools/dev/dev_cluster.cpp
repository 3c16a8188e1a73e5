// SPDX-License-Identifier: Apache-2.0
#include "tools/dev/dev_cluster.hpp"

#include <fcntl.h>
#include <fmt/format.h>

#include <algorithm>
#include <cctype>
#include <cstdlib>
#include <filesystem>
#include <fstream>

#include "base/temporary_directory.hpp"
#include "base/text.hpp"
#include "server/admin/admin_client.hpp"
#include "tools/dev/dev_issuer.hpp"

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

/// Reserves port `preferred`, or any other if that is 0 or in use.
Result<ReservedPort> reserve_dev_port(std::size_t preferred) {
  auto port = ReservedPort::take(static_cast<std::uint16_t>(preferred));
  if (!port) port = ReservedPort::take(0);
  if (!port) return system_failure("bind", "a port on 127.0.0.1", errno);
  return std::move(*port);
}

/// Runs a command of this executable, which creates its ready file once it serves.
Result<void> start_dev_process(DevProcess& child, std::vector<std::string> arguments) {
  const std::string log_path = child.path + ".log";
  ::unlink((child.path + ".json").c_str());
  arguments.insert(arguments.begin(), program_invocation_name);
  arguments.push_back("--ready-file=" + child.path + ".json");
  child.log_start = std::max<std::streamoff>(std::ifstream(log_path, std::ios::ate).tellg(), 0);
  const Descriptor log_file(::open(log_path.c_str(), O_WRONLY | O_CREAT | O_APPEND | O_CLOEXEC, 0600));
  if (!log_file.is_open()) return system_failure("open", log_path, errno);
  // In its own process group, the child does not receive Ctrl-C, so that stop() decides the order.
  child.process = LOCKSTEP_TRY(
      ChildProcess::start({.file = own_executable(),
                           .arguments = std::move(arguments),
                           .descriptors = {{STDOUT_FILENO, log_file.get()}, {STDERR_FILENO, log_file.get()}},
                           .own_process_group = true,
                           .reset_signals = true}));
  return {};
}

/// Sets the variables of --exec that describe one group.
void export_group(const DevGroup& group, std::string suffix) {
  for (char& c : suffix) c = static_cast<char>(std::toupper(static_cast<unsigned char>(c)));
  const std::string url =
      (DevCluster::uses_client_tls() ? "https://" : "http://") + group.nodes.front().ports[http_port].address();
  ::setenv(("DEV_CONNECT" + suffix).c_str(), group.addresses(native_port).c_str(), 1);
  ::setenv(("DEV_ADMIN" + suffix).c_str(), group.addresses(admin_port).c_str(), 1);
  ::setenv(("DEV_URL" + suffix).c_str(), url.c_str(), 1);
}

/// Returns the names of the groups that `dev --groups` has stored in `path`.
std::vector<std::string> groups_in(const std::string& path) {
  std::vector<std::string> names;
  std::error_code ignored;
  for (const auto& entry : std::filesystem::directory_iterator(path, ignored))
    if (std::filesystem::exists(entry.path() / "dev.json", ignored)) names.push_back(entry.path().filename());
  std::ranges::sort(names);
  return names;
}

}  // namespace

std::string DevProcess::log_tail() const {
  std::ifstream file(path + ".log");
  file.seekg(log_start);
  std::deque<std::string> lines;
  for (std::string line; std::getline(file, line);) {
    lines.push_back("\n  " + line);
    if (lines.size() > 20) lines.pop_front();
  }
  return join(lines, "");
}

std::string DevGroup::addresses(DevPortIndex port) const {
  return join(nodes, ",", [&](const DevProcess& node) { return node.ports[port].address(); });
}

DevCluster::DevCluster(const DevOptions& options, DevObserver& observer)
    : options_(options), observer_(observer), signals_{SIGTERM, SIGINT, ignores_hangup() ? SIGTERM : SIGHUP} {}

bool DevCluster::uses_client_tls() {
  const char* const certificate = std::getenv("LOCKSTEP_CLIENTS_CERTIFICATE");
  return certificate != nullptr && *certificate != '\0';
}

DevCluster::~DevCluster() {
  relay_.reset();
  groups_.clear();
  if (std::error_code ignored; is_temporary() && !path_.empty()) std::filesystem::remove_all(path_, ignored);
}

Result<ExitCode> DevCluster::run() {
  std::signal(SIGPIPE, SIG_IGN);
  std::signal(SIGCHLD, SIG_DFL);
  LOCKSTEP_TRY(open_directories());
  if (options_.sign_in) {
    const std::string settings = LOCKSTEP_TRY(prepare_dev_issuer(path_));
    for (DevGroup& group : groups_) {
      group.directory.require_tokens(settings);
      LOCKSTEP_TRY(group.directory.admit_service("service", /*principal=*/1));
    }
  }
  const Result<ExitCode> code = supervise();
  if (is_ready_) observer_.on_stopping();
  const Result<void> stopped = stop();
  if (!code || startup_failure_) return code;
  LOCKSTEP_TRY(stopped);
  LOCKSTEP_TRY(observer_.on_stopped());
  return code;
}

Result<void> DevCluster::open_directories() {
  path_ = is_temporary() ? LOCKSTEP_TRY(make_temporary_directory(dev_directory_prefix)) : options_.data;
  while (path_.size() > 1 && path_.ends_with('/')) path_.pop_back();
  if (options_.groups.empty()) {
    if (const std::vector<std::string> stored = groups_in(path_); !stored.empty())
      return fail(ErrorCode::usage,
                  fmt::format("{} has the data of several groups; add --groups {}, or use another directory", path_,
                              join(stored, ",")));
    return groups_.emplace_back().directory.open(path_, options_.nodes);
  }
  if (std::error_code ignored; std::filesystem::exists(path_ + "/dev.json", ignored))
    return fail(ErrorCode::usage,
                fmt::format("{} has the data of one group; omit --groups, or use another directory", path_));
  for (const std::string& name : options_.groups) {
    DevGroup& group = groups_.emplace_back();
    group.name = name;
    LOCKSTEP_TRY(group.directory.open(path_ + "/" + name, options_.nodes));
    LOCKSTEP_TRY(group.directory.admit_service("link", options_.relay));
  }
  relay_ = DevProcess{"the relay", path_ + "/link"};
  relay_->ports.push_back(LOCKSTEP_TRY(reserve_dev_port(0)));
  return {};
}

/// The ports of group `index` are higher by ten times that number.
Result<void> DevCluster::add_nodes(DevGroup& group, std::size_t index) const {
  for (std::uint32_t id = 1; id <= group.directory.nodes(); ++id) {
    const std::string title = fmt::format("node {}{}{}", id, group.name.empty() ? "" : " of ", group.name);
    group.nodes.push_back({title, group.directory.node_path(id), group.name, id});
    for (const DevPort& kind : ports()) {
      const std::size_t preferred = options_.free_ports ? 0 : kind.first + 10 * index + id - 1;
      group.nodes.back().ports.push_back(LOCKSTEP_TRY(reserve_dev_port(preferred)));
    }
  }
  return {};
}

Result<ExitCode> DevCluster::supervise() {
  for (std::size_t index = 0; index != groups_.size(); ++index) LOCKSTEP_TRY(add_nodes(groups_[index], index));
  // Limit the wait for a leader. If the members have halted because a handler keeps crashing, no leader will ever
  // accept requests. A link may never work either.
  const auto deadline = DevClock::now() + std::chrono::seconds(30);
  const auto serves = [](const DevGroup& group) { return std::ranges::all_of(group.nodes, &DevProcess::is_serving); };
  do {
    for (DevGroup& group : groups_) LOCKSTEP_TRY(watch(group));
    const bool have_nodes_started = is_ready_ || std::ranges::all_of(groups_, serves);
    if (relay_ && have_nodes_started) LOCKSTEP_TRY(watch(*relay_, [this] { return start_relay(); }));
    if (startup_failure_) return *startup_failure_;
    const bool is_usable = std::ranges::all_of(groups_, &DevGroup::leader) && (!relay_ || relay_->is_serving);
    if (!is_ready_ && have_nodes_started && (is_usable || DevClock::now() > deadline)) {
      is_ready_ = true;
      LOCKSTEP_TRY(observer_.on_ready());
      if (!options_.exec.empty()) LOCKSTEP_TRY(start_command());
    }
    if (const auto status = command_.poll()) return static_cast<ExitCode>(status->shell_status());
  } while (!signals_.wait(is_ready_ ? 100 : 20));
  return options_.exec.empty() ? ExitCode::success : ExitCode::incomplete;
}

Result<void> DevCluster::start_node(const DevGroup& group, DevProcess& node) const {
  LOCKSTEP_TRY(group.directory.write_config(node.id, group.addresses(admin_port)));
  std::vector<std::string> arguments{"serve", "--config=" + node.path + ".toml", "--data=" + node.path};
  for (std::size_t i = 0; i < ports().size(); ++i)
    arguments.push_back(fmt::format("{}={}", dev_ports[i].flag, node.ports[i].address()));
  if (!options_.releases.empty()) arguments.push_back("--releases=" + options_.releases);
  return start_dev_process(node, std::move(arguments));
}

Result<void> DevCluster::start_relay() {
  std::vector<std::string> arguments{"cluster", "link", "--token-file=" + path_ + "/{group}/link.token",
                                     "--monitoring=" + relay_->ports.front().address()};
  if (uses_client_tls()) arguments.push_back(fmt::format("--tls-ca={}", std::getenv("LOCKSTEP_CLIENTS_CERTIFICATE")));
  for (const DevGroup& group : groups_) arguments.push_back(group.name + "=" + group.addresses(native_port));
  return start_dev_process(*relay_, std::move(arguments));
}

Result<void> DevCluster::watch(DevProcess& child, const std::function<Result<void>()>& start) {
  if (startup_failure_) return {};
  if (child.process.pid() == 0) return DevClock::now() < child.restart_at ? Result<void>{} : start();
  if (const auto status = child.process.poll()) {
    if (!is_ready_) {
      startup_failure_ = status->code != 0 ? static_cast<ExitCode>(status->code) : ExitCode::system_error;
      observer_.on_failed_start(child, *status, *startup_failure_);
      return {};
    }
    const auto longer_pause = std::min(2 * child.restart_pause, DevProcess::longest_restart_pause);
    child.restart_pause = child.is_serving ? DevProcess::first_restart_pause : longer_pause;
    child.is_serving = false;
    child.restart_at = DevClock::now() + child.restart_pause;
    return observer_.on_exit(child, *status);
  }
  if (child.is_serving || ::access((child.path + ".json").c_str(), F_OK) != 0) return {};
  child.is_serving = true;
  return is_ready_ ? observer_.on_restart(child) : Result<void>{};
}

Result<void> DevCluster::watch(DevGroup& group) {
  for (DevProcess& node : group.nodes) {
    const bool was_serving = node.is_serving;
    LOCKSTEP_TRY(watch(node, [&] { return start_node(group, node); }));
    // The node has data now, so remove `bootstrap` (permission to create a new cluster) from its configuration file.
    if (node.is_serving && !was_serving)
      LOCKSTEP_TRY(group.directory.write_config(node.id, group.addresses(admin_port)));
  }
  return startup_failure_ ? Result<void>{} : find_leader(group);
}

Result<void> DevCluster::find_leader(DevGroup& group) {
  const auto leads = [&](const DevProcess& node) {
    if (!node.is_serving || group.nodes.size() == 1) return node.is_serving;
    const auto status = get_status(io::Endpoint{.port = node.ports[admin_port].port()}, 1000);
    return status && status->cluster.accepts_requests;
  };
  if (group.leader != 0 && leads(group.nodes[group.leader - 1])) return {};
  const auto found = std::ranges::find_if(group.nodes, leads);
  const std::uint32_t leader = found == group.nodes.end() ? 0 : found->id;
  if (leader == group.leader) return {};
  group.leader = leader;
  if (leader == 0) return group.directory.write_leader(0);
  LOCKSTEP_TRY(group.directory.write_leader(found->process.pid()));
  if (!is_ready_ || group.nodes.size() == 1) return {};
  return observer_.on_new_leader(*found);
}

Result<void> DevCluster::start_command() {
  ::setenv("DEV_DATA", path_.c_str(), 1);
  ::setenv("LOCKSTEP_ADMIN", groups_.front().addresses(admin_port).c_str(), 1);
  export_group(groups_.front(), "");
  for (const DevGroup& group : groups_)
    if (!group.name.empty()) export_group(group, "_" + group.name);
  command_ = LOCKSTEP_TRY(
      ChildProcess::start({.file = "/bin/sh", .arguments = {"sh", "-c", options_.exec}, .reset_signals = true}));
  return {};
}

/// Stops the processes one at a time. A leader stops before its followers, because it needs them to commit its pending
/// requests.
Result<void> DevCluster::stop() {
  command_.signal(SIGTERM);
  std::vector<DevProcess*> children;
  if (relay_) children.push_back(&*relay_);
  for (DevGroup& group : groups_) {
    for (std::size_t i = 0; i < group.nodes.size(); ++i)
      children.push_back(&group.nodes[(std::max(group.leader, 1U) - 1 + i) % group.nodes.size()]);
  }
  Result<void> result;
  bool is_forced = false;
  for (DevProcess* const child : children) {
    child->process.signal(SIGTERM);
    child->process.signal(SIGCONT);
    const auto deadline = DevClock::now() + std::chrono::seconds(60);
    while (child->process.pid() != 0) {
      is_forced = is_forced || signals_.wait(10) || DevClock::now() > deadline;
      if (is_forced) child->process.signal(SIGKILL);
      if (const auto status = child->process.poll(); status && status->shell_status() != 0 && child->is_serving)
        result = fail(ErrorCode::io,
                      fmt::format("{} {} while stopping:{}", child->title, status->text(), child->log_tail()));
    }
  }
  return result;
}

}  // namespace lockstep
