// SPDX-License-Identifier: Apache-2.0
#include "tools/console/console.hpp"

#include <fmt/format.h>

#include <algorithm>
#include <map>
#include <sstream>

#include "base/json_text.hpp"
#include "replay/core/bundle.hpp"
#include "tools/console/assets.hpp"

namespace lockstep::console {
namespace {

using QueryParameters = std::map<std::string, std::string>;

constexpr std::size_t max_parameter_bytes = 4096;

/// Builds the command line of a query. URL parameters are untrusted, so each is used only as the value of a fixed
/// option or as an operand after "--". A browser therefore cannot add an option, or name a file or an address.
class QueryCommand {
 public:
  QueryCommand(const Subject& subject, const std::string& admin, QueryParameters parameters)
      : subject_(subject),
        replicas_(subject.replicas.empty() ? std::vector{admin} : subject.replicas),
        parameters_(std::move(parameters)) {}

  Result<JobCommand> build(const std::string& query) && {
    const std::string& data = subject_.data;
    if (query == "cluster" && !subject_.is_offline) {
      add_admin_command({"cluster", "status", "--metrics", "--timeout-ms=1000"});
      for (const std::string& replica : replicas_) set("--admin", replica);
    } else if (query == "hashes") {
      add_admin_command({"cluster", "compare", "--timeout-ms=1000", "--last=12"});
      add_operands(replicas_);
    } else if (query == "range") {
      command_ = {{"info", "--quick", "--json", "--data=" + data}};
    } else if (query == "manifest") {
      command_ = {{"manifest", "--json", "--data=" + data}};
    } else if (query == "messages") {
      command_ = {{"journal", "dump", "--json", "--data=" + data}};
      for (const char* name : {"type", "actor", "field", "principal", "idempotency-key", "limit", "last"})
        set(std::string("--") + name, take(name));
      set("--from", take("since"));
      set("--to", take("until"));
      if (!take("hide-internal").empty()) command_.arguments.emplace_back("--hide-internal");
      if (const std::string range = take("range"); !range.empty()) add_operands({range});
    } else if (query == "sql") {
      add_replay({"state", "sql"});
      for (const char* name : {"at", "events", "from", "to"}) set(std::string("--") + name, take(name));
      if (!take("requests").empty()) command_.arguments.emplace_back("--requests");
      add_operands({take("query")});
    } else if (query == "trace") {
      constexpr int max_invocations = 500;
      const std::string at = take_position(), timers = take("timers");
      add_replay({"replay", "trace", fmt::format("--max-invocations={}", max_invocations)});
      set("--follow-timers", timers);
      add_operands({at});
      use_paused_replay({{"query", query}, {"at", at}, {"timers", timers}, {"max_invocations", max_invocations}});
    } else if (query == "timers") {
      add_replay({"replay", "trace", "--max-invocations=1"});
      add_operands({take("range")});
    } else if (query == "blame") {
      add_replay({"replay", "blame"});
      set("--to", take("to"));
      set("--last", take("last"));
      add_operands({take("path")});
    } else if (query == "state") {
      const std::string at = take_position(), path = take("path"), offset = take("offset");
      add_replay({"state", "show"});
      set("--at", at);
      set("--offset", offset);
      add_operands({path});
      use_paused_replay({{"query", query}, {"at", at}, {"path", path}, {"offset", offset}});
    } else if (query == "bisect") {
      const std::string other = take("other");
      if (std::ranges::count(replicas_, other) == 0)
        return fail(ErrorCode::usage, "the parameter 'other' must name one of the replicas that the console lists");
      add_admin_command({"replay", "bisect"});
      add_operands({subject_.is_offline ? data : newest_bundle(data).value_or(data), other});
      command_.replays = true;
    } else {
      return fail(ErrorCode::usage, fmt::format("{:?} is not a query of this console", query));
    }
    if (parameters_.empty()) return std::move(command_);
    return fail(ErrorCode::usage, fmt::format("{} has no parameter {:?}", query, parameters_.begin()->first));
  }

 private:
  std::string take(const std::string& name) {
    const auto parameter = parameters_.extract(name);
    return parameter ? parameter.mapped() : "";
  }
  std::string take_position() {
    const std::string at = take("at");
    return at.empty() ? "end" : at;
  }
  /// Replaces the command with a request to the long-running `paused-replay` process (see
  /// tools/cli/commands.hpp). The request includes the original command as a fallback.
  void use_paused_replay(nlohmann::json request) {
    request["command"] = command_.arguments;
    command_ = {{"paused-replay", "--data=" + subject_.data}, true, json_text(request)};
  }
  void set(const std::string& option, const std::string& value) {
    if (!value.empty()) command_.arguments.push_back(option + "=" + value);
  }
  void add_operands(const std::vector<std::string>& operands) {
    command_.arguments.emplace_back("--");
    for (const std::string& operand : operands) command_.arguments.push_back(operand);
  }
  void add_admin_command(std::vector<std::string> words) {
    command_ = {std::move(words)};
    command_.arguments.emplace_back("--json");
    // Send the admin token only if all members use TLS. Otherwise another local user could obtain the token by binding
    // the port of a stopped member.
    if (std::ranges::all_of(replicas_, [](const std::string& each) { return each.starts_with("https://"); }))
      set("--token-file", subject_.token_file);
    set("--tls-ca", subject_.ca_file);
  }
  void add_replay(std::vector<std::string> words) {
    command_ = {std::move(words), true};
    command_.arguments.emplace_back("--json");
    set("--data", subject_.data);
    set("--releases", subject_.releases);
  }

  const Subject& subject_;
  std::vector<std::string> replicas_;
  QueryParameters parameters_;
  JobCommand command_;
};

HttpResponse job_response(const JobStatus& status) {
  nlohmann::json out{{"running", !status.exit_status}, {"waiting", status.is_waiting}};
  std::string errors;
  std::istringstream lines(status.errors);
  for (std::string line; std::getline(lines, line);) {
    // Recognize progress lines by their suffix. Only the end of stderr is kept, so the first line may have lost its
    // beginning.
    if (!line.ends_with(R"("type":"progress"})")) {
      errors += line + '\n';
    } else if (nlohmann::json progress = parse_json(line); progress.is_object()) {
      out["progress"] = std::move(progress);
    }
  }
  if (status.exit_status) out.update({{"status", *status.exit_status}, {"output", status.output}, {"errors", errors}});
  return {200, json_text(out), "application/json"};
}

HttpResponse file_response(const std::string& name) {
  if (const auto present = require_assets(); !present) return {501, present.error().message + '\n'};
  const std::string_view content = asset(name.empty() ? "index.html" : name);
  if (content.empty()) return {404};
  return {200, std::string(content),
          name.ends_with(".js")    ? "text/javascript; charset=utf-8"
          : name.ends_with(".css") ? "text/css; charset=utf-8"
          : name.ends_with(".svg") ? "image/svg+xml"
                                   : "text/html; charset=utf-8"};
}

}  // namespace

Subject Subject::of(const NodeConfig& config) {
  return {.data = config.data,
          .replicas = admin_members_of(config),
          .node = config.cluster_node,
          .releases = config.releases,
          .token_file = config.admin_token_file,
          .ca_file = config.admin_ca_file};
}

Result<void> require_assets() {
  if (!asset("index.html").empty()) return {};
  return fail(ErrorCode::unsupported,
              "this build of lockstep has no web console; build it with `./dev demo --keep` or `./dev install`, or "
              "with npm and Meson's -Dconsole=enabled");
}

HttpResponse Console::answer(const HttpRequest& request, const std::string& admin) {
  if (request.method != "GET" && request.method != "HEAD") return {405, "the console is read-only\n"};
  if (request.path == "/" || request.path == "/ui") return {.status = 307, .location = "/ui/"};
  if (!request.path.starts_with("/ui/")) return {404};
  if (!request.path.starts_with("/ui/api/")) return file_response(request.path.substr(4));
  const std::string query = request.path.substr(8);
  if (query == "info") return info();

  QueryParameters parameters(request.query.begin(), request.query.end());
  for (const auto& [name, value] : parameters)
    if (value.size() > max_parameter_bytes || value.contains('\0'))
      return {400, fmt::format("the parameter {:?} is too long or contains a null byte\n", name)};
  const auto job = parameters.extract("job");
  if (!job) return {400, "the parameter 'job' is missing; set it to a unique name, and repeat the request to poll\n"};
  if (query == "cancel") {
    jobs_.cancel(job.mapped());
    return {};
  }
  auto command = QueryCommand(subject_, admin, std::move(parameters)).build(query);
  if (!command) return {400, command.error().message + '\n'};
  const auto status = jobs_.poll(job.mapped(), std::move(*command));
  return status ? job_response(*status)
                : HttpResponse{503, "the console is busy, or the node is switching releases; try again\n"};
}

HttpResponse Console::info() const {
  const char* const mode = subject_.is_offline ? "offline" : subject_.node == 0 ? "standalone" : "member";
  return {200,
          json_text({{"program", program_invocation_short_name},
                     {"data", subject_.data},
                     {"mode", mode},
                     {"node", subject_.node},
                     {"replicas", subject_.replicas},
                     {"has_bundle", subject_.node != 0 && newest_bundle(subject_.data).has_value()}}),
          "application/json"};
}

}  // namespace lockstep::console
