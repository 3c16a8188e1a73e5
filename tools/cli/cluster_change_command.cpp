// SPDX-License-Identifier: Apache-2.0
#include <fmt/format.h>

#include <cctype>
#include <chrono>
#include <memory>
#include <nlohmann/json.hpp>
#include <string_view>
#include <thread>

#include "base/json_text.hpp"
#include "server/admin/admin_client.hpp"
#include "tools/cli/admin_options.hpp"
#include "tools/cli/cluster_command.hpp"
#include "tools/cli/output.hpp"

namespace lockstep {
namespace {

using SteadyClock = std::chrono::steady_clock;
constexpr auto retry_interval = std::chrono::milliseconds(100);
constexpr int reply_timeout_ms = 2'000;

struct ClusterChangeOptions {
  std::uint32_t node = 0;
  std::string address;
  bool below_three = false;
  std::vector<std::string> admins;
  int timeout_ms = 20'000;
  bool json = false;
};

struct ChangeReply {
  std::string admin;
  nlohmann::json page;

  [[nodiscard]] std::string outcome() const { return page.value("outcome", std::string()); }
  [[nodiscard]] std::string message() const { return page.value("message", std::string()); }
};

Result<ChangeReply> read_reply(const std::string& admin, const Result<std::string>& body) {
  if (!body) return std::unexpected(body.error());
  nlohmann::json page = parse_json(*body);
  const auto is_text = [&](const char* key) { return page.contains(key) && page[key].is_string(); };
  if (!page.is_object() || !is_text("schema") || page["schema"] != "lockstep.cluster.change/1" || !is_text("outcome") ||
      !is_text("message") || !page.contains("change"))
    return fail(ErrorCode::incomplete, fmt::format("{}: the reply is not valid lockstep.cluster.change/1 JSON", admin));
  return ChangeReply{admin, std::move(page)};
}

/// Sends the request to one member and polls until it completes or the deadline passes.
Result<ChangeReply> send_change(const std::string& admin, const std::string& path, SteadyClock::time_point until) {
  const auto at = LOCKSTEP_TRY(parse_admin_address(admin));
  auto reply = read_reply(admin, admin_post(at, path, reply_timeout_ms));
  while (reply && reply->outcome() == "waiting" && SteadyClock::now() < until) {
    const nlohmann::json change = reply->page["change"];
    std::this_thread::sleep_for(retry_interval);
    reply = read_reply(admin, admin_get(at, "/cluster", reply_timeout_ms));
    if (reply && reply->page["change"] != change)
      return fail(
          ErrorCode::incomplete,
          fmt::format("{}: outcome unknown, because another change has started; run `lockstep cluster status`", admin));
  }
  return reply;
}

/// Tries each address until the leader replies or the timeout expires.
Result<ChangeReply> send_to_leader(const std::string& path, const ClusterChangeOptions& options) {
  const auto until = SteadyClock::now() + std::chrono::milliseconds(options.timeout_ms);
  Result<ChangeReply> last = fail(ErrorCode::incomplete, "no admin address was given");
  do {
    for (const std::string& admin : options.admins) {
      auto reply = send_change(admin, path, until);
      if (!reply && reply.error().code == ErrorCode::usage) return reply;
      const bool has_leader_hint = last && last->outcome() == "not_leader";
      if (reply && reply->outcome() != "not_leader") return reply;
      if (reply || !has_leader_hint) last = std::move(reply);  // Prefer not_leader to a connection error.
    }
    std::this_thread::sleep_for(retry_interval);
  } while (SteadyClock::now() < until);
  return last;
}

/// Sends a membership change to the leader and waits for the outcome.
ExitCode cluster_change_command(const std::string& path, const ClusterChangeOptions& options) {
  const auto reply = send_to_leader(path, options);
  if (!reply) return report(reply.error());
  const bool is_done = reply->outcome() == "done";
  if (options.json) {
    nlohmann::json out = reply->page;
    out["admin"] = reply->admin;
    print_json_line(out);
  } else if (is_done) {
    fmt::print("done: {}\n", reply->message());
  }
  if (is_done) return ExitCode::success;
  const std::string what = reply->outcome() == "waiting"
                               ? "the change is still in progress; run `lockstep cluster status`"
                               : reply->message();
  return report({ErrorCode::incomplete, fmt::format("{}: {}: {}", reply->admin, reply->outcome(), what)});
}

/// Percent-encodes an address for use in a URL.
std::string escaped(const std::string& address) {
  std::string text;
  for (const char each : address) {
    const bool is_plain = std::isalnum(static_cast<unsigned char>(each)) != 0 || each == '.' || each == '-';
    text += is_plain ? std::string(1, each) : fmt::format("%{:02X}", static_cast<unsigned char>(each));
  }
  return text;
}

/// Returns the admin URL path and query string of a change.
std::string change_path(std::string_view change, const ClusterChangeOptions& options) {
  if (change == "transfer")
    return options.node == 0 ? "/cluster/transfer" : fmt::format("/cluster/transfer?to={}", options.node);
  std::string path = fmt::format("/cluster/{}?node={}", change, options.node);
  if (change == "add") path += "&address=" + escaped(options.address);
  if (options.below_three) path += "&below_three=yes";
  return path;
}

}  // namespace

void add_cluster_changes(cli::Command parent) {
  auto options = std::make_shared<ClusterChangeOptions>();
  const auto change = [&](const char* name, const char* help) {
    return parent.add(name, help,
                      [options, name] { return cluster_change_command(change_path(name, *options), *options); });
  };
  cli::Command add = change("add", "Add a node as a non-voting learner");
  cli::Command promote = change("promote", "Promote a caught-up learner to voter");
  cli::Command remove = change("remove", "Remove a member; a leader transfers leadership first");
  cli::Command transfer = change("transfer", "Transfer leadership to another voter");
  for (cli::Command command : {add, promote, remove})
    command.integer("NODE", &options->node, "Member ID", 1, 63).required();
  add.text("ADDRESS", &options->address, "Peer address (HOST:PORT) of the new member").required();
  remove.flag("--force-below-three", &options->below_three,
              "Allow fewer than three voters. Losing any voter then makes the cluster unavailable");
  transfer.integer("NODE", &options->node, "Member ID (default: the most up-to-date voter)", 1, 63);
  for (cli::Command command : {add, promote, remove, transfer}) {
    command.list("--admin", &options->admins, "Admin addresses (HOST:PORT) of the members, including the leader")
        .comma_separated()
        .required();
    command.integer("--timeout-ms", &options->timeout_ms, "Time to wait for the change", 1, 600'000);
    add_admin_options(command);
    command.json_flag(&options->json);
  }
}

}  // namespace lockstep
