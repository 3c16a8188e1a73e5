// SPDX-License-Identifier: Apache-2.0
#include "server/node/supervisor.hpp"

#include <fmt/format.h>
#include <pthread.h>
#include <sys/socket.h>
#include <sys/un.h>
#include <unistd.h>
#include <nlohmann/json.hpp>

#include <algorithm>
#include <atomic>
#include <cerrno>
#include <chrono>
#include <csignal>
#include <cstddef>
#include <cstdio>
#include <cstdlib>
#include <ctime>
#include <filesystem>
#include <fstream>
#include <functional>
#include <memory>
#include <mutex>
#include <optional>
#include <string>
#include <string_view>
#include <system_error>
#include <utility>

#include "base/child_process.hpp"
#include "base/clock.hpp"
#include "base/descriptor.hpp"
#include "base/error.hpp"
#include "base/json_text.hpp"
#include "base/log.hpp"
#include "base/text.hpp"
#include "cluster/transport/peer_mesh.hpp"
#include "journal/disk/posix_disk.hpp"
#include "journal/format/directory.hpp"
#include "replay/core/history_file.hpp"
#include "replay/core/release_executable.hpp"
#include "runtime/core/periodic_thread.hpp"
#include "runtime/crash/crash_handler.hpp"
#include "runtime/io/sockets.hpp"
#include "server/admin/admin_server.hpp"
#include "server/admin/http.hpp"
#include "server/admin/metrics.hpp"
#include "server/config/client_ports.hpp"
#include "server/config/config.hpp"
#include "server/host/resources.hpp"
#include "server/host/signals.hpp"
#include "server/node/credential_watcher.hpp"
#include "server/recovery/crash_restart.hpp"
#include "server/startup/release_switch.hpp"
#include "server/upgrade/process_handover.hpp"
#include "server/upgrade/release_process.hpp"
#include "server/upgrade/upgrade_agent.hpp"

namespace lockstep {

/// Reports the state of the process to systemd, with the protocol of sd_notify(3). Does nothing unless NOTIFY_SOCKET is
/// set. The member functions are thread-safe and never block.
class ServiceNotifier {
 public:
  /// Starts a thread that resets systemd's watchdog timer while `is_live` returns true. Construct this object on the
  /// thread that opens and stops the node.
  explicit ServiceNotifier(std::function<bool()> is_live);

  /// Keeps systemd from timing out a long recovery. Until ready() is called, extends the startup timeout for as long as
  /// the process keeps using the CPU.
  void recovering();
  void ready(std::string_view status);
  void reloading() const;
  /// Keeps extending systemd's stop timeout while the process uses the CPU, for example to save a large state.
  void stopping();

 private:
  void send(std::string_view message) const;
  void keep_alive(bool has_watchdog);

  std::function<bool()> is_live_;
  std::string path_;
  Descriptor socket_;
  clockid_t cpu_clock_{};                    // CPU time of the thread that opens and stops the node.
  std::int64_t cpu_us_ = 0;                  // The last reading of cpu_clock_. Only thread_ uses it.
  std::atomic<bool> extends_timeout_{true};  // Relaxed: the flag publishes no data.
  std::optional<PeriodicThread> thread_;
};

namespace {

/// Returns `rchar` of proc_pid_io(5), or 0 if it is unknown.
std::uint64_t process_read_bytes() {
  std::string name;
  std::uint64_t bytes = 0;
  std::ifstream("/proc/self/io") >> name >> bytes;
  return bytes;
}

std::string variable_or_empty(const char* name) {
  const char* const value = std::getenv(name);
  return value != nullptr ? value : "";
}

/// Returns the watchdog's timeout, or 0 if no watchdog monitors this process.
std::int64_t watchdog_timeout_us() {
  const std::string pid = variable_or_empty("WATCHDOG_PID");
  if (!pid.empty() && parse_decimal<pid_t>(pid) != ::getpid()) return 0;
  return parse_decimal<std::int64_t>(variable_or_empty("WATCHDOG_USEC")).value_or(0);
}

std::int64_t microseconds_on(clockid_t clock) {
  timespec now{};
  ::clock_gettime(clock, &now);
  return now.tv_sec * 1'000'000 + now.tv_nsec / 1000;
}

}  // namespace

ServiceNotifier::ServiceNotifier(std::function<bool()> is_live)
    : is_live_(std::move(is_live)), path_(variable_or_empty("NOTIFY_SOCKET")) {
  if (path_.empty()) return;
  if (path_[0] == '@') path_[0] = '\0';  // The abstract namespace; see unix(7).
  socket_.reset(::socket(AF_UNIX, SOCK_DGRAM | SOCK_NONBLOCK | SOCK_CLOEXEC, 0));
  pthread_getcpuclockid(pthread_self(), &cpu_clock_);
  const std::int64_t timeout_us = watchdog_timeout_us();
  const std::chrono::milliseconds interval(timeout_us > 0 ? std::clamp<std::int64_t>(timeout_us / 4000, 1, 1000)
                                                          : 1000);
  thread_.emplace("sd-notify", interval, [this, timeout_us] { keep_alive(timeout_us > 0); });
}

void ServiceNotifier::recovering() {
  extends_timeout_.store(true, std::memory_order_relaxed);
  send("STATUS=recovering\nEXTEND_TIMEOUT_USEC=60000000");
}

void ServiceNotifier::ready(std::string_view status) {
  extends_timeout_.store(false, std::memory_order_relaxed);
  send(fmt::format("READY=1\nSTATUS={}", status));
}

void ServiceNotifier::reloading() const {
  send(fmt::format("RELOADING=1\nMONOTONIC_USEC={}", microseconds_on(CLOCK_MONOTONIC)));
}

void ServiceNotifier::stopping() {
  extends_timeout_.store(true, std::memory_order_relaxed);
  send("STOPPING=1\nSTATUS=stopping\nEXTEND_TIMEOUT_USEC=60000000");
}

void ServiceNotifier::send(std::string_view message) const {
  if (!socket_.is_open()) return;
  sockaddr_un address{.sun_family = AF_UNIX, .sun_path = {}};
  const std::size_t bytes = offsetof(sockaddr_un, sun_path) + path_.copy(address.sun_path, sizeof address.sun_path);
  ::sendto(socket_.get(), message.data(), message.size(), MSG_NOSIGNAL, reinterpret_cast<const sockaddr*>(&address),
           static_cast<socklen_t>(bytes));
}

void ServiceNotifier::keep_alive(bool has_watchdog) {
  if (extends_timeout_.load(std::memory_order_relaxed)) {
    const std::int64_t before_us = std::exchange(cpu_us_, microseconds_on(cpu_clock_));
    if (cpu_us_ == before_us) return;
    send("EXTEND_TIMEOUT_USEC=60000000");
  }
  if (has_watchdog && is_live_()) send("WATCHDOG=1");
}

namespace {

/// The process's interface to service managers: the monitoring port, systemd notifications and reloads. A Service
/// outlives each Node that the process opens, so health checks are also answered during recovery. Use it on the thread
/// that opens the node.
class Service {
 public:
  Service();

  /// Announces that a node is being opened. The first call binds the monitoring port, if one is configured.
  [[nodiscard]] Result<void> begin_recovery(const NodeConfig& config);
  /// Reports the metrics and health of `node`, which must exist until detach() or the destructor is called.
  void attach(const Node& node);
  void detach();
  /// Reloads the credentials, reopens the logs, and logs the outcome. Returns false if a file is invalid.
  [[nodiscard]] bool reload(Node& node);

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

AdminHandlers handlers_without_node(Condition condition, const char* detail) {
  const Symptoms symptoms(condition, detail);
  AdminHandlers handlers;
  handlers.metrics = [symptoms] { return prometheus_text(health_samples(symptoms)); };
  handlers.health = [symptoms] { return Symptoms(symptoms); };
  return handlers;
}

Service::Service()
    : handlers_(handlers_without_node(Condition::replaying, "the node is starting")),
      notifier_([this] { return is_live(); }) {}

Result<void> Service::begin_recovery(const NodeConfig& config) {
  set_handlers(handlers_without_node(Condition::replaying, "the node is recovering"));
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
  if (node.client_endpoints()[ClientPort::native].port != 0) notifier_.ready("running");
}

void Service::detach() {
  set_handlers(handlers_without_node(Condition::stopping, "the node is stopping"));
}

bool Service::reload(Node& node) {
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
  return is_complete;
}

void Service::set_handlers(AdminHandlers handlers) {
  const std::lock_guard lock(mutex_);
  handlers_ = std::move(handlers);
}

bool Service::is_live() {
  const std::lock_guard lock(mutex_);
  return handlers_.health().first_failing(live_check) == nullptr;
}

/// A file whose appearance signals that the node is serving. open() creates a temporary file before startup, so that a
/// bad path fails early. write() fills and renames that file, so that readers never see partial content.
class ReadyFile {
 public:
  [[nodiscard]] static Result<ReadyFile> open(const std::string& path) {
    ReadyFile ready(path);
    std::error_code none;
    if (std::filesystem::is_directory(path, none)) return ready.reject(EISDIR);
    ready.file_ = std::fopen(ready.temporary_.c_str(), "we");
    if (ready.file_ == nullptr) return ready.reject(errno);
    return ready;
  }
  ReadyFile(ReadyFile&& other) noexcept
      : path_(std::move(other.path_)),
        temporary_(std::move(other.temporary_)),
        file_(std::exchange(other.file_, nullptr)) {}
  ReadyFile& operator=(ReadyFile&&) = delete;
  ~ReadyFile() {
    if (file_ == nullptr) return;
    std::fclose(file_);
    std::remove(temporary_.c_str());
  }

  [[nodiscard]] Result<void> write(const std::string& text) {
    bool written = std::fwrite(text.data(), 1, text.size(), file_) == text.size();
    written = std::fclose(std::exchange(file_, nullptr)) == 0 && written;
    if (written && std::rename(temporary_.c_str(), path_.c_str()) == 0) return {};
    const int error = errno;
    std::remove(temporary_.c_str());
    return reject(error);
  }

 private:
  explicit ReadyFile(const std::string& path) : path_(path), temporary_(path + ".tmp") {}
  [[nodiscard]] std::unexpected<Error> reject(int error) const {
    return fail(ErrorCode::io, fmt::format("cannot write the ready file {}: {}", path_, errno_text(error)));
  }

  std::string path_;
  std::string temporary_;
  std::FILE* file_ = nullptr;
};

std::string ready_file_text(const Node& node, const Service& service) {
  const auto text_of = [](const io::Endpoint& at) { return at.port == 0 ? "" : at.text(); };
  nlohmann::json page{{"schema", "lockstep.ready/1"},
                      {"pid", getpid()},
                      {"monitoring", service.monitoring_address()},
                      {"admin", text_of(node.admin_endpoint())}};
  const ClientEndpoints bound = node.client_endpoints();
  for (std::size_t port = 0; port != bound.size(); ++port) page[client_ports[port].name] = text_of(bound[port]);
  return json_text(page) + "\n";
}

std::string addresses(const Node& node) {
  const ClientEndpoints bound = node.client_endpoints();
  std::string text = fmt::format("native on {}", bound[ClientPort::native].text());
  for (std::size_t port = ClientPort::native + 1; port != bound.size(); ++port)
    if (bound[port].port != 0) text += fmt::format(", {} on {}", client_ports[port].name, bound[port].text());
  const io::Endpoint admin = node.admin_endpoint();
  text += admin.port != 0 ? fmt::format(", admin on {}", admin.text()) : ", without an admin address";
  return text;
}

/// Runs a node. Restarts the node within this process when the node asks for it, for example after a journal repair.
class NodeSupervisor {
 public:
  /// `ready`, if given, is written once the node serves clients.
  NodeSupervisor(const Application& application, const ServeOptions& options, const StopSignals& signals,
                 std::optional<ReadyFile> ready, std::uint32_t earlier_crashes)
      : application_(application),
        options_(options),
        config_(options.config),
        signals_(signals),
        ready_(std::move(ready)),
        crash_restart_(earlier_crashes) {}

  /// Opens and starts the node, and writes the --ready-file the first time that the node serves clients. A node that
  /// must first repair its journal serves no clients until it is restarted.
  [[nodiscard]] Result<void> start(ProcessHandover inherited = {});
  /// Returns true if a signal interrupted startup.
  [[nodiscard]] bool stopped_at_start() const { return stopped_at_start_; }
  /// Runs until a signal arrives or the node fails.
  [[nodiscard]] Result<void> serve(const BlockedSignals& hangup);
  [[nodiscard]] Result<void> stop();

 private:
  [[nodiscard]] bool serves_clients() const { return node_->client_endpoints()[ClientPort::native].port != 0; }
  [[nodiscard]] Result<void> exec_release(std::uint32_t release);
  [[nodiscard]] Result<void> switch_release();
  [[nodiscard]] Result<void> exec(const ReleaseExecutable& executable, const ProcessHandover& handover);
  void keep_addresses();
  bool await_copy_of_state();
  void reload();

  const Application& application_;
  const ServeOptions& options_;
  NodeConfig config_;
  const StopSignals& signals_;
  std::optional<ReadyFile> ready_;  ///< Empty once the file has been written, or without --ready-file.
  SystemClock clock_;
  CrashRestart crash_restart_;
  CredentialWatcher credentials_{config_};
  std::unique_ptr<Node> node_;
  Service service_;  // Destroyed before node_, which its threads use.
  bool has_started_ = false;
  bool stopped_at_start_ = false;
};

/// Fails if `data` has no journal. A standalone node would create one, and acknowledge writes to an empty state.
Result<void> require_earlier_journal(const std::string& data) {
  PosixDisk disk;
  const Result<void> found = require_journal(disk, data);
  if (found || found.error().code == ErrorCode::corrupt) return {};  // The start explains a corrupt one.

  return fail(ErrorCode::usage,
              data +
                  ": the journal has vanished while the node was running; bring the directory back, replace the "
                  "member, or restore a backup");
}

Result<void> NodeSupervisor::start(ProcessHandover inherited) {
  if (inherited.is_received || has_started_) LOCKSTEP_TRY(require_earlier_journal(config_.data));
  has_started_ = true;

  LOCKSTEP_TRY(service_.begin_recovery(config_));
  config_.monitoring = service_.monitoring_address();
  LOCKSTEP_TRY(crash_restart_.enable(config_));
  options_.suspend_console(false);

  const auto make_reactor = std::bind_front(io::make_reactor, config_.io);
  const StartProgress progress = options_.make_progress();
  const auto show = [&](std::uint64_t seq, std::uint64_t last_seq) {
    progress(seq, last_seq);
    stopped_at_start_ = stopped_at_start_ || signals_.wait(0);
    if (stopped_at_start_) CrashRestart::disable();
    return !stopped_at_start_;
  };

  ReleaseHandover handover{.frozen_at_ns = inherited.frozen_at_ns, .clients = std::move(inherited.clients)};
  if (inherited.state) handover.state.emplace(LOCKSTEP_TRY(inherited.state->reader()));
  const std::uint64_t earlier_bytes = process_read_bytes();
  auto opened = Node::open(application_, config_, clock_, make_reactor, show, &handover);
  if (!opened && stopped_at_start_) return std::unexpected(opened.error());  // The signal is no longer pending.
  if (handover.needed_release != 0) LOCKSTEP_TRY(exec_release(handover.needed_release));
  if (handover.is_same_program) return start();

  node_ = LOCKSTEP_TRY(std::move(opened));
  config_.memory_faults = node_->memory_faults();
  log(LogLevel::info, "node", "{}", node_->summary());
  if (const std::uint64_t bytes = process_read_bytes(); bytes > earlier_bytes)
    log(LogLevel::info, "node", "the start has read {} KiB", (bytes - earlier_bytes) >> 10U);

  node_->start();
  record_own_executable(config_.data, application_.digest(), config_.releases);
  keep_addresses();
  crash_restart_.forget_crashes();
  LOCKSTEP_TRY(crash_restart_.enable(config_));
  LOCKSTEP_TRY(require_spare_memory());
  service_.attach(*node_);

  if (!serves_clients()) return {};
  log(LogLevel::info, "node", "serving {}{}", addresses(*node_), config_.ipc.empty() ? "" : ", ipc on " + config_.ipc);
  if (ready_) flush_log();
  auto ready = std::exchange(ready_, std::nullopt);
  if (!ready) return {};
  return ready->write(ready_file_text(*node_, service_));
}

Result<void> NodeSupervisor::serve(const BlockedSignals& hangup) {
  const auto poll_interval_ms = [&] {
    return node_->upgrades() != nullptr && node_->upgrades()->is_upgrading() ? 1 : 100;
  };

  while (!signals_.wait(poll_interval_ms())) {
    if (node_->failed()) break;
    if (hangup.wait(0) || credentials_.is_reload_due(clock_.steady_ns())) reload();
    if (node_->upgrades() != nullptr && node_->upgrades()->wants_switch()) LOCKSTEP_TRY(switch_release());
    if (!node_->wants_reopening()) continue;

    log(LogLevel::info, "node", "restarting the node within the same process to reopen the data directory");
    service_.detach();
    // A script may have seen the ready file, so the ports stay open.
    const Descriptor admin_listener = node_->copy_admin_listener();
    config_.admin_listener = admin_listener.get();
    ProcessHandover kept;
    LOCKSTEP_TRY(node_->stop_for_reopening(kept.clients));
    if (!await_copy_of_state()) break;

    config_.hash_secret = node_->hash_secret();
    config_.memory_faults = node_->memory_faults();
    const std::uint64_t scan_bytes = config_.old_segment_scan_bytes;
    if (node_->needs_full_scan()) config_.old_segment_scan_bytes = UINT64_MAX;

    node_.reset();
    LOCKSTEP_TRY(start(std::move(kept)));
    config_.admin_listener = -1;
    config_.old_segment_scan_bytes = scan_bytes;
  }

  CrashRestart::disable();
  service_.notifier().stopping();
  return {};
}

/// Returns false if a signal has asked the process to stop.
bool NodeSupervisor::await_copy_of_state() {
  constexpr int retry_interval_ms = 1000;
  while (!node_->keep_only_copy())
    if (signals_.wait(retry_interval_ms)) return false;
  return true;
}

void NodeSupervisor::reload() {
  credentials_.begin_reload();
  const bool has_succeeded = service_.reload(*node_);
  credentials_.end_reload(has_succeeded, clock_.steady_ns());
}

/// Replaces this process with the installed executable of `release`. Returns if there is none or if it is this build.
Result<void> NodeSupervisor::exec_release(std::uint32_t release) {
  const auto executable = LOCKSTEP_TRY(ReleaseExecutable::find(config_.releases, release));
  if (!executable || executable->build() == cluster::own_build()) return {};
  log(LogLevel::info, "upgrade", "{} needs release {}; executing {}", config_.data, release, executable->path());
  return exec(*executable, {});
}

/// Stops the node and switches to the new release. If the state is already migrated, calls exec() on the new executable
/// and passes the state to it. Otherwise restarts the node in this process. Its startup then replays the journal up to
/// the upgrade, saves the old state and requests the new executable.
Result<void> NodeSupervisor::switch_release() {
  options_.suspend_console(true);  // A pending web console request would delay the upgrade.
  service_.detach();
  PendingSwitch next;
  LOCKSTEP_TRY(node_->stop_for_switch(next));
  node_.reset();
  if (next.state)
    return exec(static_cast<const ReleaseProcess&>(*next.migrated_by).executable(),
                {std::move(next.state), next.frozen_at_ns, std::move(next.clients)});
  PosixDisk disk;
  LOCKSTEP_TRY(note_activation(disk, config_.data, next.activation.position.index));
  return start();
}

Result<void> NodeSupervisor::exec(const ReleaseExecutable& executable, const ProcessHandover& handover) {
  LOCKSTEP_TRY(handover.publish(config_));
  flush_log();
  return std::unexpected(executable.exec(own_arguments()));
}

/// Copies the bound ports into the configuration, so that a node configured with port 0 keeps its ports on restart.
void NodeSupervisor::keep_addresses() {
  const auto keep_port = [](std::string& address, const io::Endpoint& bound) {
    if (bound.port != 0) address = io::Endpoint{parse_endpoint(address).value().host, bound.port}.text();
  };
  const ClientEndpoints bound = node_->client_endpoints();
  for (std::size_t port = 0; port != bound.size(); ++port) keep_port(config_.*client_ports[port].address, bound[port]);
  keep_port(config_.admin, node_->admin_endpoint());
}

Result<void> NodeSupervisor::stop() {
  service_.detach();
  if (node_->failed())
    log(LogLevel::error, "node", "stopping without acknowledging further requests: {}", node_->failure().message);
  else
    log(LogLevel::info, "node", "stopping");
  return node_->stop();
}

/// Starts the log and adapts the settings to the host.
Result<void> prepare_to_serve(NodeConfig& config) {
  LOCKSTEP_TRY(start_log(config.log_level, config.log_format, config.log_file));
  warn_of_unknown_variables();
  LOCKSTEP_TRY(validate(config));
  config.client_access = LOCKSTEP_TRY(open_client_access(config, download_https));
  if (!config.releases.empty())
    config.next_release = [directory = config.releases] { return std::make_shared<ReleaseProcess>(directory); };
  return fit_to_host(config, host_limits());
}

}  // namespace

Result<void> serve_node(const Application& application, ServeOptions options) {
  ProcessHandover inherited = LOCKSTEP_TRY(ProcessHandover::receive(options.config));
  const StopSignals signals;
  const BlockedSignals hangup{SIGHUP};
  std::signal(SIGPIPE, SIG_IGN);
  LOCKSTEP_TRY(prepare_to_serve(options.config));
  install_crash_handler();
  std::optional<ReadyFile> ready_file;
  if (!options.ready_file.empty()) ready_file.emplace(LOCKSTEP_TRY(ReadyFile::open(options.ready_file)));
  NodeSupervisor supervisor(application, options, signals, std::move(ready_file), inherited.crashes);
  auto done = supervisor.start(std::move(inherited));
  if (done) done = supervisor.serve(hangup);
  if (!done && supervisor.stopped_at_start()) {
    log(LogLevel::info, "node", "stopped while recovering: {}", done.error().message);
    return {};
  }
  if (done) done = supervisor.stop();
  if (done) log(LogLevel::info, "node", "stopped");
  return done;
}

Result<void> migrate_for_node(const Application& application, ServeOptions options) {
  LOCKSTEP_TRY(validate(options.config));
  LOCKSTEP_TRY(open_client_access(options.config));
  LOCKSTEP_TRY(fit_to_host(options.config, host_limits()));
  return run_migration_process(application, options.config);
}

}  // namespace lockstep
