// SPDX-License-Identifier: Apache-2.0
#include <fmt/format.h>

#include <memory>
#include <string>

#include "base/json_text.hpp"
#include "replay/core/stored_manifest.hpp"
#include "server/admin/admin_client.hpp"
#include "tools/cli/commands.hpp"
#include "tools/cli/example_request.hpp"
#include "tools/cli/output.hpp"
#include "tools/dev/dev_cluster.hpp"

namespace lockstep {
namespace {

struct DevFlags : DevOptions {
  bool json = false;
};

class DevCommand final : private DevObserver {
 public:
  DevCommand(const Application& application, const DevFlags& options) : application_(application), options_(options) {}

  Result<ExitCode> run() {
    LOCKSTEP_TRY(require_schemas(application_));
    return cluster_.run();
  }

 private:
  Result<void> on_ready() override {
    const std::deque<DevNode>& nodes = cluster_.nodes();
    const DevDirectory& directory = cluster_.directory();
    const bool is_cluster = nodes.size() > 1;
    const std::string console =
        console_url(io::Endpoint{.port = nodes.front().ports[admin_port].port()}, directory.token());
    nlohmann::json page{{"leader", cluster_.leader()},
                        {"data", directory.path()},
                        {"temporary", directory.is_temporary()},
                        {"console", console}};
    const auto row = [&](const auto& id, const auto& pid, const auto& cell, std::string_view note) {
      std::string line = fmt::format("{:<6}{:<9}", id, pid);
      for (std::size_t i = 0; i < cluster_.ports().size(); ++i) line += fmt::format("{:<17}", cell(i));
      line += note;
      return line.erase(line.find_last_not_of(' ') + 1) + "\n";
    };
    std::string text = row("node", "pid", [](std::size_t i) { return dev_ports[i].name; }, "");
    for (const DevNode& node : nodes) {
      const auto address = [&](std::size_t i) { return node.ports[i].address(); };
      text += row(node.id, node.process.pid(), address, is_cluster && node.id == cluster_.leader() ? "leader" : "");
      nlohmann::json entry{{"node", node.id}, {"pid", node.process.pid()}, {"data", directory.node_path(node.id)}};
      for (std::size_t i = 0; i < cluster_.ports().size(); ++i) entry[dev_ports[i].name] = address(i);
      page["nodes"].push_back(entry);
    }
    text += fmt::format("\ndata and logs  {} ({})\nconsole        {}\n", directory.path(),
                        directory.is_temporary() ? "deleted on exit; use --data DIR to keep data" : "kept", console);
    if (const auto request = example_request(application_)) {
      const std::string curl = fmt::format("curl {}{} -d {}", is_cluster ? "-L " : "",
                                           shell_word((DevCluster::uses_client_tls() ? "https://" : "") +
                                                      nodes.front().ports[http_port].address() + request->path),
                                           shell_word(request->body));
      page["curl"] = curl;
      text += fmt::format("try a request  {}\n", curl);
    }
    if (nodes.size() >= 3)
      text += fmt::format("try a failover kill -9 $(cat {})\n", shell_word(directory.path() + "/leader.pid"));
    text += cluster_.leader() == 0 ? "\nno node accepts requests yet; see the logs" : "\nready";
    return say("ready", page, text + (options_.exec.empty() ? "; press Ctrl-C to stop" : ""));
  }

  /// Includes the end of the node's log, because a temporary directory is deleted with its logs.
  void on_failed_start(const DevNode& node, ExitStatus status, ExitCode code) override {
    std::string text = fmt::format("node {} {} during startup:{}", node.id, status.text(), cluster_.log_tail(node));
    if (code == ExitCode::incompatible || code == ExitCode::different)
      text += fmt::format("\nto discard the data instead, delete {}", cluster_.directory().path());
    report({ErrorCode::io, text});
  }

  Result<void> on_exit(const DevNode& node, ExitStatus status) override {
    const bool is_expected = status.shell_status() == 0 || status.signal == SIGKILL;
    return say("exited", {{"node", node.id}, {"reason", status.text()}, {"restart_s", node.restart_pause.count()}},
               fmt::format("node {} {}; restarting it in {} s{}", node.id, status.text(), node.restart_pause.count(),
                           is_expected ? "" : cluster_.log_tail(node)));
  }

  Result<void> on_restart(const DevNode& node) override {
    return say("restarted", {{"node", node.id}, {"pid", node.process.pid()}},
               fmt::format("node {} is running again, with pid {}", node.id, node.process.pid()));
  }

  Result<void> on_new_leader(const DevNode& node) override {
    return say("leader", {{"node", node.id}, {"pid", node.process.pid()}},
               fmt::format("node {} is the leader, with pid {}", node.id, node.process.pid()));
  }

  void on_stopping() override {
    if (!options_.json) std::fputs("stopping the nodes\n", stderr);
  }

  Result<void> on_stopped() override {
    const DevDirectory& directory = cluster_.directory();
    return say(
        "stopped", {},
        directory.is_temporary() ? "stopped; the data is deleted" : "stopped; the data is in " + directory.path());
  }

  /// Prints `text`, or `fields` with --json.
  Result<void> say(const char* event, nlohmann::json fields, const std::string& text) const {
    fields["schema"] = "lockstep.dev/1";
    fields["event"] = event;
    std::fputs(((options_.json ? json_text(fields) : text) + "\n").c_str(), stdout);
    return flush_stdout();
  }

  const Application& application_;
  const DevFlags& options_;
  DevCluster cluster_{options_, *this};
};

}  // namespace

void add_dev(cli::Command parent, const Application& application, const Program& program) {
  auto options = std::make_shared<DevFlags>();
  options->serves_resp = program.resp != nullptr;
  cli::Command command = parent.add("dev", "Run a local node or cluster for development",
                                    [&, options] { return conclude(DevCommand(application, *options).run()); });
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
