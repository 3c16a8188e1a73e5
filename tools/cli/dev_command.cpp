// SPDX-License-Identifier: Apache-2.0
#include <fmt/format.h>

#include <algorithm>
#include <cerrno>
#include <memory>
#include <set>
#include <string>

#include "base/json_text.hpp"
#include "base/text.hpp"
#include "replay/core/stored_manifest.hpp"
#include "runtime/authentication/signed_token.hpp"
#include "server/admin/admin_client.hpp"
#include "tools/cli/commands.hpp"
#include "tools/cli/example_request.hpp"
#include "tools/cli/output.hpp"
#include "tools/console/console.hpp"
#include "tools/dev/dev_cluster.hpp"
#include "tools/dev/dev_issuer.hpp"

namespace lockstep {
namespace {

struct DevFlags : DevOptions {
  bool json = false;
  std::string subject;  ///< Of `dev token`, like the next field.
  std::uint32_t expires_in_s = 3600;
};

class DevCommand final : private DevObserver {
 public:
  DevCommand(const Application& application, const DevFlags& options) : application_(application), options_(options) {}

  Result<ExitCode> run() {
    LOCKSTEP_TRY(require_schemas(application_));
    if (options_.sign_in) LOCKSTEP_TRY(require_signed_tokens());
    if (!options_.groups.empty() && options_.relay == anonymous)
      return fail(ErrorCode::usage, "--groups needs a program with a GroupLink; see docs/guides/partitioning.md");
    if (std::set(options_.groups.begin(), options_.groups.end()).size() != options_.groups.size() ||
        options_.groups.size() > max_dev_groups)
      return fail(ErrorCode::usage, fmt::format("--groups takes up to {} different names", max_dev_groups));
    return cluster_.run();
  }

 private:
  Result<void> on_ready() override {
    const DevGroup& first = cluster_.groups().front();
    const std::optional<DevProcess>& relay = cluster_.relay();
    nlohmann::json page = json_of(first);
    page["data"] = cluster_.path();
    page["temporary"] = cluster_.is_temporary();
    std::string text;
    for (const DevGroup& group : cluster_.groups()) {
      text += table_of(group) + "\n";
      if (relay) page["groups"][group.name] = json_of(group);
    }
    text += fmt::format("data and logs  {} ({})\n", cluster_.path(),
                        cluster_.is_temporary() ? "deleted on exit; use --data DIR to keep data" : "kept");
    const Result<void> assets = console::require_assets();
    for (const DevGroup& group : cluster_.groups())
      text += fmt::format("{:<14} {}\n", "console " + group.name, assets ? console_of(group) : assets.error().message);
    if (relay) {
      const std::string monitoring = relay->ports.front().address();
      page["relay"] = {{"pid", relay->process.pid()}, {"monitoring", monitoring}};
      text += fmt::format("relay          pid {}, http://{}/metrics\n", relay->process.pid(), monitoring);
    }
    const std::optional<ExampleRequest> request = example_request(application_);
    std::string curl_options = first.nodes.size() > 1 ? "-L " : "";
    if (options_.sign_in) {
      const std::string as_user =
          fmt::format("{} dev token alice --data {}", shell_word(program_invocation_name), shell_word(cluster_.path()));
      const std::string as_service = "cat " + shell_word(first.directory.path() + "/service.token");
      text += fmt::format("get a token    {}\nfor a service  {}\n", as_user, as_service);
      curl_options =
          fmt::format("{}-H \"Authorization: Bearer $({})\" ", first.nodes.size() > 1 ? "--location-trusted " : "",
                      request && request->admits_users ? as_user : as_service);
    }
    if (request) {
      const std::string curl = fmt::format("curl {}{} -d {}", curl_options,
                                           shell_word((DevCluster::uses_client_tls() ? "https://" : "") +
                                                      first.nodes.front().ports[http_port].address() + request->path),
                                           shell_word(request->body));
      page["curl"] = curl;
      text += fmt::format("try a request  {}\n", curl);
    }
    if (first.nodes.size() >= 3)
      text += fmt::format("try a failover kill -9 $(cat {})\n", shell_word(first.directory.path() + "/leader.pid"));
    if (!std::ranges::all_of(cluster_.groups(), &DevGroup::leader)) {
      text += "\nno node accepts requests yet; see the logs";
    } else {
      text += relay && !relay->is_serving ? "\nthe groups are not linked yet; see link.log" : "\nready";
    }
    return say("ready", page, text + (options_.exec.empty() ? "; press Ctrl-C to stop" : ""));
  }

  static std::string console_of(const DevGroup& group) {
    return console_url(io::Endpoint{.port = group.nodes.front().ports[admin_port].port()}, group.directory.token());
  }

  nlohmann::json json_of(const DevGroup& group) const {
    nlohmann::json page{{"leader", group.leader}, {"data", group.directory.path()}, {"console", console_of(group)}};
    for (const DevProcess& node : group.nodes) {
      nlohmann::json entry{{"node", node.id}, {"pid", node.process.pid()}, {"data", node.path}};
      for (std::size_t i = 0; i < cluster_.ports().size(); ++i) entry[dev_ports[i].name] = node.ports[i].address();
      page["nodes"].push_back(entry);
    }
    return page;
  }

  std::string table_of(const DevGroup& group) const {
    const auto row = [&](const auto& id, const auto& pid, const auto& cell, std::string_view note) {
      std::string line = fmt::format("{:<6}{:<9}", id, pid);
      for (std::size_t i = 0; i < cluster_.ports().size(); ++i) line += fmt::format("{:<17}", cell(i));
      line += note;
      return line.erase(line.find_last_not_of(' ') + 1) + "\n";
    };
    std::string text = group.name.empty() ? "" : fmt::format("group {}\n", group.name);
    text += row("node", "pid", [](std::size_t i) { return dev_ports[i].name; }, "");
    for (const DevProcess& node : group.nodes) {
      const auto address = [&](std::size_t i) { return node.ports[i].address(); };
      text +=
          row(node.id, node.process.pid(), address, group.nodes.size() > 1 && node.id == group.leader ? "leader" : "");
    }
    return text;
  }

  /// Includes the end of the log, because a temporary directory is deleted with its logs.
  void on_failed_start(const DevProcess& node, ExitStatus status, ExitCode code) override {
    std::string text = fmt::format("{} {} during startup:{}", node.title, status.text(), node.log_tail());
    if (code == ExitCode::incompatible || code == ExitCode::different)
      text += fmt::format("\nto discard the data instead, delete {}", cluster_.path());
    report({ErrorCode::io, text});
  }

  Result<void> on_exit(const DevProcess& node, ExitStatus status) override {
    const bool is_expected = status.shell_status() == 0 || status.signal == SIGKILL;
    return say("exited", about(node, {{"reason", status.text()}, {"restart_s", node.restart_pause.count()}}),
               fmt::format("{} {}; restarting it in {} s{}", node.title, status.text(), node.restart_pause.count(),
                           is_expected ? "" : node.log_tail()));
  }

  Result<void> on_restart(const DevProcess& node) override {
    return say("restarted", about(node, {{"pid", node.process.pid()}}),
               fmt::format("{} is running again, with pid {}", node.title, node.process.pid()));
  }

  Result<void> on_new_leader(const DevProcess& node) override {
    return say("leader", about(node, {{"pid", node.process.pid()}}),
               fmt::format("{} is the leader, with pid {}", node.title, node.process.pid()));
  }

  /// Adds the process to the fields of an event.
  static nlohmann::json about(const DevProcess& child, nlohmann::json fields) {
    if (child.id == 0) fields["relay"] = true;
    if (child.id != 0) fields["node"] = child.id;
    if (!child.group.empty()) fields["group"] = child.group;
    return fields;
  }

  void on_stopping() override {
    if (!options_.json) std::fputs("stopping the nodes\n", stderr);
  }

  Result<void> on_stopped() override {
    return say("stopped", {},
               cluster_.is_temporary() ? "stopped; the data is deleted" : "stopped; the data is in " + cluster_.path());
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

Result<void> print_dev_token(const DevFlags& flags) {
  LOCKSTEP_TRY(require_signed_tokens());
  const std::string directory = flags.data.empty() ? LOCKSTEP_TRY(find_dev_issuer()) : flags.data;
  const DevToken issued = LOCKSTEP_TRY(issue_dev_token(directory, flags.subject, flags.expires_in_s));
  if (flags.json)
    print_json_line({{"schema", "lockstep.dev_token/1"}, {"token", issued.token}, {"principal", issued.principal}});
  else
    fmt::print("{}\n", issued.token);
  return {};
}

void add_dev_token(cli::Command dev, const std::shared_ptr<DevFlags>& flags) {
  cli::Command command = dev.add("token", "Print a signed token that the nodes of `dev --sign-in` accept",
                                 [flags] { return conclude(print_dev_token(*flags)); });
  command.text("SUBJECT", &flags->subject, "The user's name, or a number N for the principal 10^12 + N").required();
  command.text("--data", &flags->data, "The directory of `dev` (default: $DEV_DATA, or the newest temporary one)");
  command.integer("--expires-in", &flags->expires_in_s, "Seconds for which the token is valid", 1, 365 * 86'400)
      .show_default();
  command.json_flag(&flags->json);
}

}  // namespace

void add_dev(cli::Command parent, const Application& application, const Program& program) {
  auto options = std::make_shared<DevFlags>();
  options->serves_resp = program.resp != nullptr;
  if (const ActorType* const link = application.actor(detail::link_type)) options->relay = link->relay;
  cli::Command command = parent.add("dev", "Run a local node or cluster, or search the actors for bugs",
                                    [&, options] { return conclude(DevCommand(application, *options).run()); });
  command.integer("--nodes", &options->nodes, "Number of nodes (default: 1, or as many as --data already holds)", 1,
                  max_dev_nodes);
  command.list("--groups", &options->groups, "Run a group for each name, such as us,eu, and a relay between them")
      .comma_separated()
      .check([](const std::string& name) {
        const bool is_plain = name.find_first_not_of("abcdefghijklmnopqrstuvwxyz0123456789_") == std::string::npos;
        return is_plain && StringKeys<>::rule.contains(name) ? std::string() : "use up to 64 of a-z, 0-9 and _";
      });
  command.text("--data", &options->data, "Keep the data and logs in this directory (default: delete them on exit)");
  command.text("--releases", &options->releases, "Directory with an executable NAME-N for each release N");
  command.flag("--free-ports", &options->free_ports, "Use any free ports instead of 7070, 8080, 9000 and so on");
  command.text(
      "--exec", &options->exec,
      "Run this shell command with $DEV_CONNECT, $DEV_URL, $DEV_ADMIN and $DEV_DATA set, then exit with its status");
  command.flag("--sign-in", &options->sign_in, "Require a signed token of each client; `dev token` prints one");
  command.flag("--json", &options->json, "Print each event as a line of JSON");
  add_dev_token(command, options);
  add_explore(command, application, program);
  add_lint(command, application);
}

}  // namespace lockstep
