// SPDX-License-Identifier: Apache-2.0
#include <arpa/inet.h>
#include <fcntl.h>
#include <fmt/format.h>
#include <sys/socket.h>
#include <sys/un.h>

#include <algorithm>
#include <chrono>
#include <cstdint>
#include <cstdlib>
#include <deque>
#include <filesystem>
#include <fstream>
#include <memory>
#include <optional>
#include <random>
#include <string>
#include <thread>
#include <vector>

#include "base/child_process.hpp"
#include "base/descriptor.hpp"
#include "base/error.hpp"
#include "base/json_text.hpp"
#include "base/temporary_directory.hpp"
#include "base/text.hpp"
#include "journal/disk/directory_lock.hpp"
#include "journal/disk/posix_disk.hpp"
#include "replay/core/stored_manifest.hpp"
#include "server/admin/admin_access.hpp"
#include "server/admin/admin_client.hpp"
#include "server/host/signals.hpp"
#include "tools/cli/commands.hpp"
#include "tools/cli/example_request.hpp"
#include "tools/cli/output.hpp"
#include "tools/cli/text_file.hpp"

namespace lockstep {

// DevDirectory locks and manages the directory in which the `dev` command keeps the data, configuration and logs of
// its nodes. docs/reference/command-line.md#dev lists the files. Not thread-safe.

/// ReservedPort reserves a loopback port for a child process, so that the port stays available while the child
/// restarts.
class ReservedPort {
 public:
  /// Returns nullopt if the port has a listener or is reserved. Port 0 picks a free port.
  [[nodiscard]] static std::optional<ReservedPort> take(std::uint16_t port);

  [[nodiscard]] std::uint16_t port() const { return port_; }
  [[nodiscard]] std::string address() const { return "127.0.0.1:" + std::to_string(port_); }

 private:
  std::uint16_t port_ = 0;
  /// Bound to the port, so that the kernel does not assign the port to another socket. It does not listen, so a server
  /// can bind with SO_REUSEADDR.
  Descriptor socket_;
  Descriptor claim_;  ///< Abstract Unix socket named after the port. Acts as a lock against other ReservedPorts.
};

inline constexpr std::uint32_t max_dev_nodes = 9;

class DevDirectory {
 public:
  DevDirectory() = default;
  /// Deletes the directory if it is temporary.
  ~DevDirectory();

  /// Opens or creates the directory. An empty `path` creates a temporary one. If `nodes` is 0, an existing directory
  /// keeps its number of nodes, and a new one has one node.
  [[nodiscard]] Result<void> open(const std::string& path, std::uint32_t nodes);

  [[nodiscard]] const std::string& path() const { return path_; }
  [[nodiscard]] bool is_temporary() const { return is_temporary_; }
  [[nodiscard]] std::uint32_t nodes() const { return nodes_; }
  /// Returns the admin token that all nodes accept.
  [[nodiscard]] const std::string& token() const { return token_; }
  /// Returns the node's data directory, followed by `suffix`.
  [[nodiscard]] std::string node_path(std::uint32_t node, const char* suffix = "") const;

  /// Writes the node's configuration, which sets `bootstrap` only while the node has no data.
  [[nodiscard]] Result<void> write_config(std::uint32_t node, const std::string& admins) const;
  /// Writes leader.pid, or removes it if `pid` is 0.
  [[nodiscard]] Result<void> write_leader(int pid) const;

 private:
  [[nodiscard]] Result<void> create(std::uint32_t nodes);
  [[nodiscard]] Result<void> load(std::uint32_t nodes);

  std::string path_;
  bool is_temporary_ = false;
  bool is_open_ = false;
  PosixDisk disk_;
  DirectoryLock lock_;
  std::uint32_t nodes_ = 0;
  std::vector<ReservedPort> peers_;  ///< Empty for a standalone node.
  std::string token_;
};

namespace {

Result<void> write_dev_secret(const std::string& path) {
  return write_text_file(path, LOCKSTEP_TRY(random_secret()) + "\n", 0600);
}

/// Reserves a port for traffic between members. The journal stores the peer addresses, so later runs need the same
/// port. The port is therefore below the ephemeral range, from which the kernel assigns ports to other programs.
Result<ReservedPort> reserve_peer_port() {
  std::random_device random;
  for (int attempt = 0; attempt < 100; ++attempt)
    if (auto port = ReservedPort::take(static_cast<std::uint16_t>(20'000 + random() % 12'000))) return std::move(*port);
  return fail(ErrorCode::busy, "cannot find a free port on 127.0.0.1; check that the loopback interface is up");
}

}  // namespace

std::optional<ReservedPort> ReservedPort::take(std::uint16_t port) {
  ReservedPort made;
  made.socket_.reset(::socket(AF_INET, SOCK_STREAM | SOCK_CLOEXEC, 0));
  const int fd = made.socket_.get(), on = 1;
  sockaddr_in at{};
  at.sin_family = AF_INET;
  at.sin_port = htons(port);
  at.sin_addr.s_addr = htonl(INADDR_LOOPBACK);
  socklen_t bytes = sizeof at;
  // SO_REUSEADDR allows a fixed port whose earlier connections are in TIME_WAIT. It is not set for port 0, because the
  // kernel could then pick a port that is already bound.
  if (port != 0) ::setsockopt(fd, SOL_SOCKET, SO_REUSEADDR, &on, sizeof on);
  if (::bind(fd, reinterpret_cast<sockaddr*>(&at), bytes) != 0 ||
      ::getsockname(fd, reinterpret_cast<sockaddr*>(&at), &bytes) != 0 ||
      ::setsockopt(fd, SOL_SOCKET, SO_REUSEADDR, &on, sizeof on) != 0)
    return std::nullopt;
  made.port_ = ntohs(at.sin_port);

  made.claim_.reset(::socket(AF_UNIX, SOCK_STREAM | SOCK_CLOEXEC, 0));
  sockaddr_un name{};
  name.sun_family = AF_UNIX;
  ("lockstep-dev-" + made.address()).copy(name.sun_path + 1, sizeof name.sun_path - 1);
  if (::bind(made.claim_.get(), reinterpret_cast<sockaddr*>(&name), sizeof name) != 0) return std::nullopt;
  return made;
}

DevDirectory::~DevDirectory() {
  std::error_code ignored;
  if (is_open_) (void)write_leader(0);
  if (is_temporary_) std::filesystem::remove_all(path_, ignored);
}

Result<void> DevDirectory::open(const std::string& path, std::uint32_t nodes) {
  path_ = path.empty() ? LOCKSTEP_TRY(make_temporary_directory("lockstep-dev")) : path;
  is_temporary_ = path.empty();
  while (path_.size() > 1 && path_.ends_with('/')) path_.pop_back();
  std::error_code error;
  std::filesystem::create_directories(path_, error);
  if (error) return system_failure("create", path_, error.value());
  lock_ = LOCKSTEP_TRY(DirectoryLock::take(disk_, path_));
  if (std::filesystem::exists(path_ + "/dev.json", error)) {
    LOCKSTEP_TRY(load(nodes));
  } else if (std::filesystem::is_empty(path_, error)) {
    LOCKSTEP_TRY(create(std::max(nodes, 1U)));
  } else {
    return fail(ErrorCode::usage,
                fmt::format("{} has files that `dev` did not create; pass a new or empty directory to --data", path_));
  }
  for (const char* name : {"/cluster.key", "/operator.token"})
    if (!std::filesystem::exists(path_ + name, error)) LOCKSTEP_TRY(write_dev_secret(path_ + name));
  token_ = LOCKSTEP_TRY(read_admin_token(path_ + "/operator.token"));
  is_open_ = true;
  return write_leader(0);
}

Result<void> DevDirectory::create(std::uint32_t nodes) {
  nodes_ = nodes;
  while (nodes > 1 && peers_.size() < nodes) peers_.push_back(LOCKSTEP_TRY(reserve_peer_port()));
  return write_text_file(path_ + "/dev.json",
                         fmt::format("{{\"peer_ports\": [{}]}}\n", join(peers_, ", ", &ReservedPort::port)));
}

Result<void> DevDirectory::load(std::uint32_t nodes) {
  std::array<char, 256> text{};
  std::ifstream(path_ + "/dev.json").read(text.data(), text.size() - 1);
  nlohmann::json page = parse_json(text.data());
  const nlohmann::json ports = page.is_object() ? page["peer_ports"] : nlohmann::json();
  const auto is_port = [](const nlohmann::json& port) { return port.is_number_unsigned() && port > 0 && port < 65536; };
  if (!ports.is_array() || ports.size() > max_dev_nodes || !std::all_of(ports.begin(), ports.end(), is_port))
    return fail(ErrorCode::corrupt, fmt::format("{0}/dev.json is invalid; delete {0} to start again", path_));
  nodes_ = std::max(static_cast<std::uint32_t>(ports.size()), 1U);
  if (nodes != 0 && nodes != nodes_)
    return fail(ErrorCode::usage, fmt::format("{} has the data of {}; omit --nodes, or use another directory", path_,
                                              pluralize(nodes_, "node")));
  for (const nlohmann::json& number : ports) {
    auto port = ReservedPort::take(number.get<std::uint16_t>());
    // A killed node holds its port until the kernel has torn down its io_uring, which is after the process has ended.
    for (int attempt = 0; !port && attempt < 150; ++attempt) {
      std::this_thread::sleep_for(std::chrono::milliseconds(20));
      port = ReservedPort::take(number.get<std::uint16_t>());
    }
    if (!port)
      return fail(ErrorCode::busy,
                  fmt::format("the cluster in {} needs port {}, which is in use; stop the program that uses it", path_,
                              number.get<int>()));
    peers_.push_back(std::move(*port));
  }
  return {};
}

std::string DevDirectory::node_path(std::uint32_t node, const char* suffix) const {
  return fmt::format("{}/node{}{}", path_, node, suffix);
}

Result<void> DevDirectory::write_config(std::uint32_t node, const std::string& admins) const {
  std::string text = fmt::format(
      "# `dev` overwrites this file. Use LOCKSTEP_SECTION_KEY variables to change settings.\n"
      "admin.token_file = {}\nadmin.members = {}\nlog.actor_file = {}\n",
      json_text(path_ + "/operator.token"), json_text(admins), json_text(node_path(node, "-actors.log")));
  if (!peers_.empty()) {
    int id = 0;
    const auto member = [&](const ReservedPort& peer) { return fmt::format("{}={}", ++id, peer.address()); };
    std::error_code ignored;
    text += fmt::format("[cluster]\nname = \"dev\"\nnode = {}\nmembers = \"{}\"\nkey_file = {}\nbootstrap = {}\n", node,
                        join(peers_, " ", member), json_text(path_ + "/cluster.key"),
                        !std::filesystem::exists(node_path(node, "/hardstate"), ignored));
  }
  return write_text_file(node_path(node, ".toml"), text);
}

Result<void> DevDirectory::write_leader(int pid) const {
  const std::string file = path_ + "/leader.pid";
  if (pid != 0) return write_text_file(file, fmt::format("{}\n", pid));
  ::unlink(file.c_str());
  return {};
}

namespace {

using DevClock = std::chrono::steady_clock;

struct DevOptions {
  std::uint32_t nodes = 0;
  std::string data;
  std::string releases;
  std::string exec;
  bool free_ports = false;
  bool json = false;
};

struct DevPort {
  const char* name;
  const char* flag;     ///< The `serve` option that sets this port.
  std::uint16_t first;  ///< The default port of node 1.
};
constexpr DevPort dev_ports[] = {
    {"native", "--listen", 7070}, {"http", "--http", 8080}, {"admin", "--admin", 9000}, {"resp", "--resp", 6379}};
enum DevPortIndex : std::size_t { native_port, http_port, admin_port, resp_port };

bool uses_client_tls() {
  const char* const certificate = std::getenv("LOCKSTEP_CLIENTS_CERTIFICATE");
  return certificate != nullptr && *certificate != '\0';
}

constexpr std::chrono::seconds first_restart_pause{3}, longest_restart_pause{48};

struct DevNode {
  std::uint32_t id = 0;
  std::vector<ReservedPort> ports;  ///< Indexed by DevPortIndex.
  ChildProcess process;
  bool is_serving = false;
  std::chrono::seconds restart_pause = first_restart_pause;
  DevClock::time_point restart_at;
  std::streamoff log_start = 0;  ///< Size of the log before the latest start.
};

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

/// Runs the nodes as child processes, reports their exits and leader changes, and restarts them.
class DevCluster {
 public:
  DevCluster(const Application& application, const Program& program, const DevOptions& options)
      : application_(application), options_(options), port_count_(program.resp != nullptr ? 4 : 3) {}

  /// Returns after a signal, or when the --exec command has ended. Stops the nodes in any case.
  Result<ExitCode> run();

 private:
  Result<ExitCode> supervise();
  Result<void> reserve_ports(DevNode& node) const;
  Result<void> start(DevNode& node);
  Result<void> watch(DevNode& node);
  Result<void> find_leader();
  Result<void> announce();
  Result<void> start_command();
  Result<void> stop();
  /// Prints `text`, or `fields` with --json.
  Result<void> say(const char* event, nlohmann::json fields, const std::string& text) const;
  ExitCode report_startup_failure(const DevNode& node, ExitStatus status) const;
  [[nodiscard]] std::string log_tail(const DevNode& node) const;
  [[nodiscard]] std::string addresses(DevPortIndex port) const {
    return join(nodes_, ",", [&](const DevNode& node) { return node.ports[port].address(); });
  }

  const Application& application_;
  const DevOptions& options_;
  const std::size_t port_count_;
  const BlockedSignals signals_{SIGTERM, SIGINT, ignores_hangup() ? SIGTERM : SIGHUP};
  DevDirectory directory_;  // Destroyed after the processes that use it.
  std::deque<DevNode> nodes_;
  ChildProcess command_;
  std::uint32_t leader_ = 0;
  bool is_announced_ = false;
  std::optional<ExitCode> startup_failure_;
};

Result<ExitCode> DevCluster::run() {
  LOCKSTEP_TRY(require_schemas(application_));
  std::signal(SIGPIPE, SIG_IGN);
  std::signal(SIGCHLD, SIG_DFL);
  LOCKSTEP_TRY(directory_.open(options_.data, options_.nodes));
  const Result<ExitCode> code = supervise();
  if (is_announced_ && !options_.json) std::fputs("stopping the nodes\n", stderr);
  const Result<void> stopped = stop();
  if (!code || startup_failure_) return code;
  LOCKSTEP_TRY(stopped);
  LOCKSTEP_TRY(say("stopped", {},
                   directory_.is_temporary() ? "stopped; the data is deleted"
                                             : fmt::format("stopped; the data is in {}", directory_.path())));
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
  while (!signals_.wait(is_announced_ ? 100 : 20)) {
    for (DevNode& node : nodes_) {
      LOCKSTEP_TRY(watch(node));
      if (startup_failure_) return *startup_failure_;
    }
    LOCKSTEP_TRY(find_leader());
    if (!is_announced_ && std::ranges::all_of(nodes_, &DevNode::is_serving) &&
        (leader_ != 0 || DevClock::now() > leader_deadline)) {
      LOCKSTEP_TRY(announce());
      if (!options_.exec.empty()) LOCKSTEP_TRY(start_command());
    }
    if (const auto status = command_.poll()) return static_cast<ExitCode>(status->shell_status());
  }
  return options_.exec.empty() ? ExitCode::success : ExitCode::incomplete;
}

Result<void> DevCluster::reserve_ports(DevNode& node) const {
  for (const DevPort& kind : std::span(dev_ports, port_count_)) {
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
  for (std::size_t i = 0; i < port_count_; ++i)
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
    if (!is_announced_) {
      startup_failure_ = report_startup_failure(node, *status);
      return {};
    }
    node.restart_pause = std::exchange(node.is_serving, false)
                             ? first_restart_pause
                             : std::min(2 * node.restart_pause, longest_restart_pause);
    node.restart_at = DevClock::now() + node.restart_pause;
    const bool is_expected = status->shell_status() == 0 || status->signal == SIGKILL;
    return say("exited", {{"node", node.id}, {"reason", status->text()}, {"restart_s", node.restart_pause.count()}},
               fmt::format("node {} {}; restarting it in {} s{}", node.id, status->text(), node.restart_pause.count(),
                           is_expected ? "" : log_tail(node)));
  }
  if (node.is_serving || ::access(directory_.node_path(node.id, ".json").c_str(), F_OK) != 0) return {};
  node.is_serving = true;
  // The node has data now, so remove `bootstrap` (permission to create a new cluster) from its configuration file.
  LOCKSTEP_TRY(directory_.write_config(node.id, addresses(admin_port)));
  if (!is_announced_) return {};
  return say("restarted", {{"node", node.id}, {"pid", node.process.pid()}},
             fmt::format("node {} is running again, with pid {}", node.id, node.process.pid()));
}

/// Reports that a node exited during startup, and returns its exit code. The report includes the end of the node's log,
/// because a temporary directory is deleted with its logs.
ExitCode DevCluster::report_startup_failure(const DevNode& node, ExitStatus status) const {
  const auto code = status.code != 0 ? static_cast<ExitCode>(status.code) : ExitCode::system_error;
  std::string text = fmt::format("node {} {} during startup:{}", node.id, status.text(), log_tail(node));
  if (code == ExitCode::incompatible || code == ExitCode::different)
    text += fmt::format("\nto discard the data instead, delete {}", directory_.path());
  report({ErrorCode::io, text});
  return code;
}

Result<void> DevCluster::find_leader() {
  const auto leads = [&](const DevNode& node) {
    if (!node.is_serving || nodes_.size() == 1) return node.is_serving;
    const auto status = get_status(io::Endpoint{.port = node.ports[admin_port].port()}, 1000);
    return status && status->cluster.accepts_requests;
  };
  if (leader_ != 0 && leads(nodes_[leader_ - 1])) return {};
  const auto found = std::ranges::find_if(nodes_, leads);
  if (found == nodes_.end()) return std::exchange(leader_, 0) == 0 ? Result<void>{} : directory_.write_leader(0);
  if (std::exchange(leader_, found->id) == found->id) return {};
  LOCKSTEP_TRY(directory_.write_leader(found->process.pid()));
  if (!is_announced_ || nodes_.size() == 1) return {};
  return say("leader", {{"node", leader_}, {"pid", found->process.pid()}},
             fmt::format("node {} is the leader, with pid {}", leader_, found->process.pid()));
}

Result<void> DevCluster::announce() {
  is_announced_ = true;
  const bool is_cluster = nodes_.size() > 1;
  const std::string console =
      console_url(io::Endpoint{.port = nodes_.front().ports[admin_port].port()}, directory_.token());
  nlohmann::json page{
      {"leader", leader_}, {"data", directory_.path()}, {"temporary", directory_.is_temporary()}, {"console", console}};
  const auto row = [&](const auto& id, const auto& pid, const auto& cell, std::string_view note) {
    std::string line = fmt::format("{:<6}{:<9}", id, pid);
    for (std::size_t i = 0; i < port_count_; ++i) line += fmt::format("{:<17}", cell(i));
    line += note;
    return line.erase(line.find_last_not_of(' ') + 1) + "\n";
  };
  std::string text = row("node", "pid", [](std::size_t i) { return dev_ports[i].name; }, "");
  for (const DevNode& node : nodes_) {
    const auto address = [&](std::size_t i) { return node.ports[i].address(); };
    text += row(node.id, node.process.pid(), address, is_cluster && node.id == leader_ ? "leader" : "");
    nlohmann::json entry{{"node", node.id}, {"pid", node.process.pid()}, {"data", directory_.node_path(node.id)}};
    for (std::size_t i = 0; i < port_count_; ++i) entry[dev_ports[i].name] = address(i);
    page["nodes"].push_back(entry);
  }
  text += fmt::format("\ndata and logs  {} ({})\nconsole        {}\n", directory_.path(),
                      directory_.is_temporary() ? "deleted on exit; use --data DIR to keep data" : "kept", console);
  if (const auto request = example_request(application_)) {
    const std::string curl = fmt::format(
        "curl {}{} -d {}", is_cluster ? "-L " : "",
        shell_word((uses_client_tls() ? "https://" : "") + nodes_.front().ports[http_port].address() + request->path),
        shell_word(request->body));
    page["curl"] = curl;
    text += fmt::format("try a request  {}\n", curl);
  }
  if (nodes_.size() >= 3)
    text += fmt::format("try a failover kill -9 $(cat {})\n", shell_word(directory_.path() + "/leader.pid"));
  text += leader_ == 0 ? "\nno node accepts requests yet; see the logs" : "\nready";
  return say("ready", page, text + (options_.exec.empty() ? "; press Ctrl-C to stop" : ""));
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

Result<void> DevCluster::say(const char* event, nlohmann::json fields, const std::string& text) const {
  fields["schema"] = "lockstep.dev/1";
  fields["event"] = event;
  std::fputs(((options_.json ? json_text(fields) : text) + "\n").c_str(), stdout);
  return flush_stdout();
}

/// Returns the last lines that the node logged since its latest start, each after a newline.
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

}  // namespace

void add_dev(cli::Command parent, const Application& application, const Program& program) {
  auto options = std::make_shared<DevOptions>();
  cli::Command command = parent.add("dev", "Run a local node or cluster for development", [&, options] {
    return conclude(DevCluster(application, program, *options).run());
  });
  command.integer("--nodes", &options->nodes, "Number of nodes (default: 1, or as many as --data already holds)", 1,
                  max_dev_nodes);
  command.text("--data", &options->data, "Keep the data and logs in this directory (default: delete them on exit)");
  command.text("--releases", &options->releases, "Directory with an executable NAME-N for each release N");
  command.flag("--free-ports", &options->free_ports, "Use any free ports instead of 7070, 8080, 9000 and so on");
  command.text("--exec", &options->exec,
               "Run this shell command with $DEV_CONNECT, $DEV_URL and $DEV_ADMIN set, then exit with its status");
  command.flag("--json", &options->json, "Print each event as a line of JSON");
}

}  // namespace lockstep
