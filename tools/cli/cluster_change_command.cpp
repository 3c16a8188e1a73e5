// SPDX-License-Identifier: Apache-2.0
#include <fmt/format.h>

#include <chrono>
#include <nlohmann/json.hpp>
#include <thread>

#include "server/admin/admin_server.hpp"
#include "tools/cli/commands.hpp"
#include "tools/cli/output.hpp"

namespace lockstep {
namespace {

using SteadyClock = std::chrono::steady_clock;
using nlohmann::json;

constexpr auto retry_interval = std::chrono::milliseconds(100);
constexpr int reply_timeout_ms = 2'000;

struct ChangeReply {
  std::string admin;
  json page;

  [[nodiscard]] std::string outcome() const { return page.value("outcome", std::string()); }
  [[nodiscard]] std::string message() const { return page.value("message", std::string()); }
};

Result<ChangeReply> read_reply(const std::string& admin, const Result<std::string>& body) {
  if (!body) return std::unexpected(body.error());
  json page = json::parse(*body, nullptr, false);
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
    const json change = reply->page["change"];
    std::this_thread::sleep_for(retry_interval);
    reply = read_reply(admin, admin_get(at, "/cluster", reply_timeout_ms));
    if (reply && reply->page["change"] != change)
      return fail(ErrorCode::incomplete,
                  fmt::format("{}: another change has been requested since; run `lockstep cluster status`", admin));
  }
  return reply;
}

/// Tries each address until the leader replies or the timeout expires.
Result<ChangeReply> send_to_leader(const ClusterChangeOptions& options) {
  const auto until = SteadyClock::now() + std::chrono::milliseconds(options.timeout_ms);
  Result<ChangeReply> last = fail(ErrorCode::incomplete, "no admin address was given");
  do {
    for (const std::string& admin : options.admins) {
      auto reply = send_change(admin, options.path, until);
      const bool has_leader_hint = last && last->outcome() == "not_leader";
      if (reply && reply->outcome() != "not_leader") return reply;
      if (reply || !has_leader_hint) last = std::move(reply);  // Prefer a leader hint to a connection error.
    }
    std::this_thread::sleep_for(retry_interval);
  } while (SteadyClock::now() < until);
  return last;
}

}  // namespace

ExitCode cluster_change_command(const ClusterChangeOptions& options) {
  const auto reply = send_to_leader(options);
  if (!reply) return report(reply.error());
  const bool is_done = reply->outcome() == "done";
  if (options.json) {
    json out = reply->page;
    out["admin"] = reply->admin;
    print_json_line(out);
  } else if (is_done) {
    fmt::print("done: {}\n", reply->message());
  }
  if (is_done) return ExitCode::equal;
  const std::string what = reply->outcome() == "waiting"
                               ? "the change is still in progress; run `lockstep cluster status`"
                               : reply->message();
  return report({ErrorCode::incomplete, fmt::format("{}: {}: {}", reply->admin, reply->outcome(), what)});
}

}  // namespace lockstep
