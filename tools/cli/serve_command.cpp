// SPDX-License-Identifier: Apache-2.0
#include "tools/cli/commands.hpp"

#include <fmt/format.h>
#include <unistd.h>

#include <cerrno>
#include <csignal>
#include <cstdio>
#include <cstdlib>
#include <filesystem>
#include <functional>
#include <map>
#include <memory>
#include <nlohmann/json.hpp>
#include <optional>
#include <string>
#include <system_error>
#include <utility>

#include "base/child_process.hpp"
#include "base/clock.hpp"
#include "base/json_text.hpp"
#include "base/log.hpp"
#include "base/system_error.hpp"
#include "journal/disk/posix_disk.hpp"
#include "replay/core/release_executable.hpp"
#include "replay/core/stored_manifest.hpp"
#include "runtime/cluster/transport/peer_mesh.hpp"
#include "runtime/executor/crash_handler.hpp"
#include "server/client_ports.hpp"
#include "server/config.hpp"
#include "server/host/environment.hpp"
#include "server/host/resources.hpp"
#include "server/host/service.hpp"
#include "server/node.hpp"
#include "server/release_switch.hpp"
#include "server/upgrade/process_handover.hpp"
#include "server/upgrade/release_process.hpp"
#include "server/upgrade/upgrade_agent.hpp"
#include "tools/cli/output.hpp"
#include "tools/cli/progress.hpp"
#include "tools/cli/stop_signals.hpp"
#include "tools/console/console.hpp"

namespace lockstep {
namespace {

struct ServeOptions {
  Program program;
  NodeConfig config;
  std::string ready_file;  ///< File to which the node's addresses are written once it is serving.
  std::shared_ptr<console::Console> console;
};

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
  const nlohmann::json page{{"schema", "lockstep.ready/1"},
                            {"pid", getpid()},
                            {"monitoring", service.monitoring_address()},
                            {"listen", node.native_endpoint().text()},
                            {"resp", node.resp_endpoint().port == 0 ? "" : node.resp_endpoint().text()},
                            {"http", node.http_endpoint().port == 0 ? "" : node.http_endpoint().text()},
                            {"admin", node.admin_endpoint().port == 0 ? "" : node.admin_endpoint().text()}};
  return json_text(page) + "\n";
}

std::string addresses(const Node& node) {
  std::string text = fmt::format("native on {}", node.native_endpoint().text());
  if (node.resp_endpoint().port != 0) text += fmt::format(", resp on {}", node.resp_endpoint().text());
  if (node.http_endpoint().port != 0) text += fmt::format(", http on {}", node.http_endpoint().text());
  const io::Endpoint admin = node.admin_endpoint();
  text += admin.port != 0 ? fmt::format(", admin on {}", admin.text()) : ", without an admin address";
  return text;
}

/// Runs a node. Restarts the node within this process when the node asks for it, for example after a journal repair.
class NodeSupervisor {
 public:
  /// `ready`, if given, is written once the node serves clients.
  NodeSupervisor(const Application& application, const ServeOptions& options, const StopSignals& signals,
                 std::optional<ReadyFile> ready)
      : application_(application),
        options_(options),
        config_(options.config),
        signals_(signals),
        ready_(std::move(ready)) {}

  /// Opens and starts the node, and writes the --ready-file the first time that the node serves clients. A node that
  /// must first repair its journal serves no clients until it is restarted.
  [[nodiscard]] Result<void> start(ProcessHandover inherited = {});
  /// Returns true if a signal interrupted startup.
  [[nodiscard]] bool stopped_at_start() const { return stopped_at_start_; }
  /// Runs until a signal arrives or the node fails.
  [[nodiscard]] Result<void> serve(const BlockedSignals& hangup);
  [[nodiscard]] Result<void> stop();

 private:
  [[nodiscard]] bool serves_clients() const { return node_->native_endpoint().port != 0; }
  [[nodiscard]] Result<void> exec_release(std::uint32_t release);
  [[nodiscard]] Result<void> switch_release();
  [[nodiscard]] Result<void> exec(const ReleaseExecutable& executable, const ProcessHandover& handover);
  void keep_addresses();

  const Application& application_;
  const ServeOptions& options_;
  NodeConfig config_;
  const StopSignals& signals_;
  std::optional<ReadyFile> ready_;  ///< Empty once the file has been written, or without --ready-file.
  SystemClock clock_;
  std::unique_ptr<Node> node_;
  Service service_;  // Destroyed before node_, which its threads use.
  bool stopped_at_start_ = false;
};

Result<void> NodeSupervisor::start(ProcessHandover inherited) {
  LOCKSTEP_TRY(service_.begin_recovery(config_));
  options_.console->set_suspended(false);
  const auto make_reactor = std::bind_front(io::make_reactor, config_.io);
  std::optional<Progress> progress;
  const auto show = [&](std::uint64_t seq, std::uint64_t last_seq) {
    if (!progress) progress.emplace("recovering", "messages", last_seq);
    progress->update(seq);
    stopped_at_start_ = stopped_at_start_ || signals_.wait(0);
    return !stopped_at_start_;
  };
  ReleaseHandover handover{.frozen_at_ns = inherited.frozen_at_ns, .clients = std::move(inherited.clients)};
  if (inherited.state) handover.state.emplace(LOCKSTEP_TRY(inherited.state->reader()));
  auto opened = Node::open(application_, options_.program.resp, config_, clock_, make_reactor, show, &handover);
  if (handover.needed_release != 0) LOCKSTEP_TRY(exec_release(handover.needed_release));
  if (handover.is_same_program) return start();
  node_ = LOCKSTEP_TRY(std::move(opened));
  log(LogLevel::info, "node", "{}", node_->summary());
  node_->start();
  LOCKSTEP_TRY(require_spare_memory());
  service_.attach(*node_);
  if (!serves_clients()) return {};
  log(LogLevel::info, "node", "serving {}{}", addresses(*node_), config_.ipc.empty() ? "" : ", ipc on " + config_.ipc);
  if (ready_) flush_log();
  return ready_ ? std::exchange(ready_, std::nullopt)->write(ready_file_text(*node_, service_)) : Result<void>{};
}

Result<void> NodeSupervisor::serve(const BlockedSignals& hangup) {
  const auto poll_interval_ms = [&] {
    return node_->upgrades() != nullptr && node_->upgrades()->is_upgrading() ? 1 : 100;
  };
  while (!signals_.wait(poll_interval_ms())) {
    if (node_->failed()) break;
    if (hangup.wait(0)) service_.reload(*node_);
    if (node_->upgrades() != nullptr && node_->upgrades()->wants_switch()) LOCKSTEP_TRY(switch_release());
    if (!node_->wants_reopening()) continue;
    log(LogLevel::info, "node", "restarting the node within the same process to reopen the data directory");
    keep_addresses();
    LOCKSTEP_TRY(stop());
    config_.hash_secret = node_->hash_secret();
    node_.reset();
    LOCKSTEP_TRY(start());
  }
  service_.notifier().stopping();
  return {};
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
  keep_addresses();
  options_.console->set_suspended(true);  // A pending web console request would delay the upgrade.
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
  config_.monitoring = service_.monitoring_address();
  LOCKSTEP_TRY(handover.publish(config_));
  flush_log();
  return std::unexpected(executable.exec(own_arguments()));
}

/// Copies the bound addresses into the configuration, so that a node configured with port 0 keeps its ports on restart.
void NodeSupervisor::keep_addresses() {
  if (serves_clients()) config_.listen = node_->native_endpoint().text();
  if (node_->resp_endpoint().port != 0) config_.resp = node_->resp_endpoint().text();
  if (node_->http_endpoint().port != 0) config_.http = node_->http_endpoint().text();
  if (node_->admin_endpoint().port != 0) config_.admin = node_->admin_endpoint().text();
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
  config.client_access = LOCKSTEP_TRY(open_client_access(config));
  if (!config.releases.empty())
    config.next_release = [directory = config.releases] { return std::make_shared<ReleaseProcess>(directory); };
  return fit_to_host(config, host_limits());
}

/// Reports a fatal error in the log and on stderr, without mixing plain text into a JSON log.
ExitCode report_fatal(const NodeConfig& config, const Error& error) {
  const bool is_json = config.log_format == LogFormat::json, has_file = !config.log_file.empty();
  if (is_json || has_file) log_line(LogLevel::error, "node", error.message);
  return is_json && !has_file ? exit_code_of(error.code) : report(error);
}

/// Migrates the state, in the child process that a node starts during an upgrade. First checks the settings as `serve`
/// does, so that the upgrade fails early if the new release could not start.
Result<void> migrate_for_node(const Application& application, ServeOptions& options) {
  LOCKSTEP_TRY(validate(options.config));
  LOCKSTEP_TRY(open_client_access(options.config));
  LOCKSTEP_TRY(fit_to_host(options.config, host_limits()));
  if (!options.config.resp.empty() && options.program.resp == nullptr)
    return fail(ErrorCode::usage, "the node serves the Redis protocol, but the new release does not support it");
  return run_migration_process(application, options.config);
}

/// Runs until SIGTERM, SIGINT or a fatal error.
ExitCode serve_command(const Application& application, ServeOptions& options) {
  if (const auto declared = require_schemas(application); !declared) return report(declared.error());
  if (is_migration_process()) {
    const auto migrated = migrate_for_node(application, options);
    return migrated ? ExitCode::success : report(migrated.error());
  }
  auto inherited = ProcessHandover::receive(options.config);
  if (!inherited) return report(inherited.error());
  const StopSignals signals;
  const BlockedSignals hangup{SIGHUP};
  std::signal(SIGPIPE, SIG_IGN);
  if (const auto prepared = prepare_to_serve(options.config); !prepared)
    return report_fatal(options.config, prepared.error());
  install_crash_handler();
  options.console = std::make_shared<console::Console>(console::Subject::of(options.config));
  options.config.console = std::bind_front(&console::Console::answer, options.console);
  std::optional<ReadyFile> ready_file;
  if (!options.ready_file.empty()) {
    auto opened = ReadyFile::open(options.ready_file);
    if (!opened) return report_fatal(options.config, opened.error());
    ready_file.emplace(std::move(*opened));
  }
  NodeSupervisor supervisor(application, options, signals, std::move(ready_file));
  auto done = supervisor.start(std::move(*inherited));
  if (done) done = supervisor.serve(hangup);
  if (!done && supervisor.stopped_at_start()) {
    log(LogLevel::info, "node", "stopped while recovering: {}", done.error().message);
    return ExitCode::success;
  }
  if (done) done = supervisor.stop();
  if (!done) return report_fatal(options.config, done.error());
  log(LogLevel::info, "node", "stopped");
  return ExitCode::success;
}

/// The command-line flags of `serve`. They override environment variables, which override the configuration file.
struct ServeFlags {
  std::string config_file;
  bool dump_config = false;
  bool allow_anonymous = false;
  bool allow_plaintext_tokens = false;
  ServeOptions options;
  struct Override {
    std::string flag;
    std::string value;
  };
  std::map<std::string, Override> overrides;  ///< Flag values by TOML key.
};

/// Validates the configuration as `serve` does, except that the data directory is optional, and prints it.
ExitCode print_config(const NodeConfig& config) {
  NodeConfig checked = config;
  if (checked.data.empty()) checked.data = ".";
  if (const auto valid = validate(checked); !valid) return report(valid.error());
  const std::string text = dump_config(config);
  if (!parse_config(text, "as TOML", checked) || checked.data != config.data)
    return report({ErrorCode::usage, "cannot print the configuration as TOML: the data directory path is not UTF-8"});
  fmt::print("{}", text);
  return ExitCode::success;
}

ExitCode configure_and_serve(const Application& application, ServeFlags& flags) {
  NodeConfig& config = flags.options.config;
  if (!flags.config_file.empty())
    if (const auto loaded = load_config(flags.config_file, config); !loaded) return report(loaded.error());
  if (const auto applied = apply_environment(config); !applied) return report(applied.error());
  for (const auto& [key, given] : flags.overrides)
    if (const auto set = set_config(key, given.value, given.flag, config); !set) return report(set.error());
  config.allow_anonymous |= flags.allow_anonymous;
  config.allow_plaintext_tokens |= flags.allow_plaintext_tokens;
  return flags.dump_config ? print_config(config) : serve_command(application, flags.options);
}

}  // namespace

void add_serve(cli::Command parent, const Application& application, const Program& program) {
  auto flags = std::make_shared<ServeFlags>();
  cli::Command command = parent.add("serve", "Run a node until SIGTERM or SIGINT",
                                    [flags, &application] { return configure_and_serve(application, *flags); });
  flags->options.program = program;
  if (const char* const path = std::getenv("LOCKSTEP_CONFIG")) flags->config_file = path;
  command.text(
      "--config", &flags->config_file,
      "TOML file with all settings, including [cluster]; LOCKSTEP_SECTION_KEY variables and flags override it");
  command.flag("--dump-config", &flags->dump_config, "Print the effective configuration and exit");
  command.text("--ready-file", &flags->options.ready_file,
               "Write the node's addresses to this file once it is serving");
  const auto setting = [&](const char* name, const char* key, const char* help) {
    command.text(name, [flags, name, key](const std::string& value) { flags->overrides[key] = {name, value}; }, help);
  };
  setting("--data", "node.data", "Data directory; created if missing");
  setting("--releases", "node.releases", "Directory with an executable NAME-N for each release N");
  setting("--listen", "node.listen",
          "HOST:PORT for the native protocol (default 127.0.0.1:7070; port 0 picks a free port)");
  setting("--ipc", "node.ipc", "Path of a Unix socket for shared-memory clients, which connect to ipc:PATH");
  setting("--resp", "node.resp", "HOST:PORT for the Redis protocol");
  setting("--http", "http.listen", "HOST:PORT for requests, queries and streams over HTTP");
  setting("--http-origins", "http.origins", "Origins of the web pages that may use --http, separated by commas");
  setting("--http-hosts", "http.hosts", "Host headers that --http accepts from anonymous clients, separated by commas");
  setting("--admin", "node.admin", "HOST:PORT for the admin HTTP server (default 127.0.0.1:0)");
  setting("--monitoring", "node.monitoring", "HOST:PORT that serves only /metrics, /livez and /readyz");
  setting("--credentials", "clients.credentials", "Require a token or client certificate that this file lists");
  setting("--tls-cert", "clients.certificate", "PEM certificate that enables TLS on all client ports");
  setting("--tls-key", "clients.certificate_key", "PEM private key of that certificate");
  command.flag("--allow-anonymous", &flags->allow_anonymous,
               "Admit clients without a credential, even on a non-loopback address or with --credentials");
  command.flag("--allow-plaintext-tokens", &flags->allow_plaintext_tokens, "Accept remote clients' tokens without TLS");
  setting("--log-level", "log.level", "Lowest level to log: debug, info (default), warning or error");
  setting("--log-format", "log.format", "Log format: text (default) or json");
  setting("--log-file", "log.file", "Log file, which SIGHUP reopens (default: stderr)");
  setting("--durability", "node.durability",
          "Journal durability required before replying: fsync (default), write or none");
  setting("--io", "node.io", "I/O backend: auto (default), uring or epoll");
  setting("--trust-build", "node.trusted_build",
          "ID of a new build that may serve although the previous build did not shut down cleanly");
  setting("--executors", "threads.executors", "Number of executors, which run actors; 0 chooses automatically");
  setting("--perimeters", "threads.perimeters", "Number of client I/O threads; 0 chooses automatically");
  setting("--threads", "threads.layout", "Where executors run: auto (default), shared or dedicated threads");
  setting("--spin-us", "threads.spin_us",
          "Microseconds an idle thread polls before sleeping; -1 chooses automatically");
}

}  // namespace lockstep
