// SPDX-License-Identifier: Apache-2.0
#include <fmt/format.h>

#include <algorithm>
#include <array>
#include <cctype>
#include <chrono>
#include <memory>
#include <nlohmann/json.hpp>
#include <optional>
#include <span>
#include <string>
#include <string_view>
#include <thread>

#include "base/json_text.hpp"
#include "base/log.hpp"
#include "base/text.hpp"
#include "cluster/recovery/force_reconfigure.hpp"
#include "journal/disk/posix_disk.hpp"
#include "server/admin/admin_client.hpp"
#include "tools/cli/cluster_status.hpp"
#include "tools/cli/commands.hpp"
#include "tools/cli/diagnosis.hpp"
#include "tools/cli/member_discovery.hpp"
#include "tools/cli/output.hpp"

namespace lockstep {
namespace {

using SteadyClock = std::chrono::steady_clock;
constexpr auto retry_interval = std::chrono::milliseconds(100);

struct ClusterChangeOptions {
  std::uint32_t node = 0;
  std::string address;
  bool stays_learner = false;
  bool below_three = false;
  std::vector<std::string> admins;
  std::vector<AdminAddress> members;  ///< Found from `admins`.
  int timeout_ms = default_timeout_ms(20'000);
  bool json = false;
};

struct ChangeReply {
  AdminAddress admin;
  nlohmann::json page;

  [[nodiscard]] std::string outcome() const { return page.value("outcome", std::string()); }
  [[nodiscard]] std::string message() const { return page.value("message", std::string()); }
};

Result<ChangeReply> read_reply(const AdminAddress& admin, const Result<std::string>& body) {
  if (!body) return std::unexpected(body.error());
  nlohmann::json page = parse_json(*body);
  const auto is_text = [&](const char* key) { return page.contains(key) && page[key].is_string(); };
  if (!page.is_object() || !is_text("schema") || page["schema"] != "lockstep.cluster.change/1" || !is_text("outcome") ||
      !is_text("message") || !page.contains("change"))
    return fail(ErrorCode::incomplete,
                fmt::format("{}: the reply is not valid lockstep.cluster.change/1 JSON", admin.text()));
  return ChangeReply{admin, std::move(page)};
}

/// Polls the member that has sent `reply` until the change completes or the deadline passes.
Result<ChangeReply> await_change(Result<ChangeReply> reply, int reply_timeout_ms, SteadyClock::time_point until) {
  while (reply && reply->outcome() == "waiting" && SteadyClock::now() < until) {
    const AdminAddress at = reply->admin;
    const nlohmann::json change = reply->page["change"];
    std::this_thread::sleep_for(retry_interval);
    reply = read_reply(at, admin_get(at, "/cluster", reply_timeout_ms));
    // This must be a reply, because the caller sends the change again after an error.
    if (reply && reply->page["change"] != change)
      reply->page.update({{"change", change},
                          {"outcome", "unknown"},
                          {"message", "another change has started; run `lockstep cluster status`"},
                          {"batch", 0}});
  }
  return reply;
}

/// Tries each address until the leader replies or the timeout expires.
Result<ChangeReply> send_to_leader(const std::string& path, const ClusterChangeOptions& options) {
  const auto until = SteadyClock::now() + std::chrono::milliseconds(options.timeout_ms);
  // A member that hangs must leave time for the others.
  const int reply_timeout_ms = std::max(2000, options.timeout_ms / 10);
  Result<ChangeReply> last = fail(ErrorCode::incomplete, "no admin address was given");
  do {
    for (const AdminAddress& admin : options.members) {
      auto reply = await_change(read_reply(admin, admin_post(admin, path, reply_timeout_ms)), reply_timeout_ms, until);
      if (!reply && reply.error().code == ErrorCode::usage) return reply;
      const bool has_leader_hint = last && last->outcome() == "not_leader";
      if (reply && reply->outcome() != "not_leader") return reply;
      if (reply || !has_leader_hint) last = std::move(reply);  // Prefer not_leader to a connection error.
    }
    std::this_thread::sleep_for(retry_interval);
  } while (SteadyClock::now() < until);
  return last;
}

/// Prints the outcome of a change, and returns its exit code.
ExitCode report_change(const ChangeReply& reply, bool json) {
  const bool is_done = reply.outcome() == "done";
  if (json) {
    nlohmann::json out = reply.page;
    out["admin"] = reply.admin.text();
    print_json_line(out);
  } else if (is_done) {
    fmt::print("done: {}\n", reply.message());
  }
  if (is_done) return ExitCode::success;
  const std::string what =
      reply.outcome() == "waiting" ? "the change is still in progress; run `lockstep cluster status`" : reply.message();
  return report({ErrorCode::incomplete, fmt::format("{}: {}: {}", reply.admin.text(), reply.outcome(), what)});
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

/// Sends a membership change to the leader and waits for the outcome.
Result<ExitCode> cluster_change_command(std::string_view change, ClusterChangeOptions options) {
  options.members = LOCKSTEP_TRY(find_members(options.admins));
  return report_change(LOCKSTEP_TRY(send_to_leader(change_path(change, options), options)), options.json);
}

/// Returns what the leader at `at` knows of the member `node`. Returns nullopt if it does not list that member.
Result<std::optional<NodeStatus::Member>> leaders_view(const AdminAddress& at, const ClusterChangeOptions& options) {
  const NodeStatus status = LOCKSTEP_TRY(get_status(at, options.timeout_ms));
  const auto found = std::ranges::find(status.cluster.members, options.node, &NodeStatus::Member::node);
  return found == status.cluster.members.end() ? std::nullopt : std::optional(*found);
}

ChangeReply absent_learner_reply(const AdminAddress& leader, const NodeStatus& status,
                                 const NodeStatus::Member& learner) {
  const std::string message = fmt::format(
      "node {} stays a learner, because it is not connected; start it at {} with `join = true` in [cluster], and run "
      "the command again",
      learner.node, learner.address);
  return {leader,
          {{"schema", "lockstep.cluster.change/1"},
           {"change", 0},
           {"outcome", "rejected"},
           {"message", message},
           {"leader", status.cluster.leader},
           {"batch", 0}}};
}

/// Waits until the leader is connected to the learner. Returns a rejection if the timeout expires first. The leader
/// would await an absent learner for seconds, and reject all other changes meanwhile.
Result<std::optional<ChangeReply>> await_connection(const ClusterChangeOptions& options) {
  const auto until = SteadyClock::now() + std::chrono::milliseconds(options.timeout_ms);
  for (bool is_first = true;; is_first = false) {
    const AdminAddress leader = LOCKSTEP_TRY(find_leader_admin(options.admins));
    const auto status = get_status(leader, options.timeout_ms);
    if (!status || !status->cluster.accepts_requests) return std::nullopt;

    const auto& members = status->cluster.members;
    const auto learner = std::ranges::find(members, options.node, &NodeStatus::Member::node);
    if (learner == members.end() || learner->role == "voter" || learner->connected != false) return std::nullopt;

    if (SteadyClock::now() >= until) return absent_learner_reply(leader, *status, *learner);
    if (is_first) fmt::print(stderr, "waiting until node {} connects from {}\n", options.node, learner->address);
    std::this_thread::sleep_for(retry_interval);
  }
}

/// Repeats the promotion while the learner is connected, because a large state takes any time to arrive. The leader
/// itself waits for some seconds before it rejects an attempt.
Result<ChangeReply> promote_when_caught_up(const ClusterChangeOptions& options) {
  for (;; std::this_thread::sleep_for(std::chrono::seconds(1))) {
    if (auto rejection = LOCKSTEP_TRY(await_connection(options))) return std::move(*rejection);

    ChangeReply reply = LOCKSTEP_TRY(send_to_leader(change_path("promote", options), options));
    // The leader would reject another attempt as a conflicting change. It ends this one after a timeout of its own.
    auto ended = await_change(reply, std::max(2000, options.timeout_ms), SteadyClock::time_point::max());
    if (!ended) continue;  // The leader may have failed.

    reply = std::move(*ended);
    if (reply.outcome() == "done" || reply.outcome() == "not_leader") return reply;

    const auto member = LOCKSTEP_TRY(leaders_view(reply.admin, options));
    if (!member || (member->role == "voter" && member->connected != true)) return reply;
    if (member->connected == true)
      fmt::print(stderr, "waiting for node {}, which has stored batch {}: {}\n", options.node,
                 with_separators(member->durable_batch.value_or(0)), reply.message());
  }
}

/// A voter whose directory was erased is in the membership, although its peers reject it.
void reject_if_disconnected(ChangeReply& promoted, const ClusterChangeOptions& options) {
  const auto member = leaders_view(promoted.admin, options).value_or(std::nullopt);
  if (!member || member->connected != false) return;

  promoted.page["outcome"] = "rejected";
  promoted.page["message"] = fmt::format(
      "node {} is a voter, but is not connected; start it, or if its directory was erased, add it with a new ID",
      options.node);
}

/// Adds a node as a learner, and then makes it a voter.
Result<ExitCode> cluster_add_command(ClusterChangeOptions options) {
  if (options.address.empty() && options.stays_learner)
    return fail(ErrorCode::usage, "--learner needs the peer address of the new member");
  options.members = LOCKSTEP_TRY(find_members(options.admins));

  if (!options.address.empty()) {
    const ChangeReply added = LOCKSTEP_TRY(send_to_leader(change_path("add", options), options));
    if (added.outcome() != "done" || options.stays_learner) return report_change(added, options.json);
  }

  ChangeReply promoted = LOCKSTEP_TRY(promote_when_caught_up(options));
  if (promoted.outcome() == "done") reject_if_disconnected(promoted, options);
  return report_change(promoted, options.json);
}

void add_cluster_changes(cli::Command parent) {
  auto options = std::make_shared<ClusterChangeOptions>();
  const auto change = [&](const char* name, const char* help) {
    return parent.add(name, help, [options, name] { return conclude(cluster_change_command(name, *options)); });
  };
  cli::Command add = parent.add("add", "Add a member, and make it a voter once it has caught up",
                                [options] { return conclude(cluster_add_command(*options)); });
  cli::Command remove = change("remove", "Remove a member; a leader transfers leadership first");
  cli::Command transfer = change("transfer", "Transfer leadership to another voter");
  for (cli::Command command : {add, remove}) command.integer("NODE", &options->node, "Member ID", 1, 63).required();
  add.text("ADDRESS", &options->address, "Peer address (HOST:PORT) of the new member; omit it for an existing learner");
  add.flag("--learner", &options->stays_learner, "Leave it a learner, which executes the log but does not vote");
  remove.flag("--force-below-three", &options->below_three,
              "Allow fewer than three voters. Losing any voter then makes the cluster unavailable");
  transfer.integer("NODE", &options->node, "Member ID (default: the most up-to-date voter)", 1, 63);
  for (cli::Command command : {add, remove, transfer}) {
    add_admin_list(command, &options->admins);
    command.integer("--timeout-ms", &options->timeout_ms, "Time to wait for the change", 1, 600'000);
    add_admin_options(command);
    command.json_flag(&options->json);
  }
}

struct ForceReconfigureOptions {
  std::string data;          ///< Directory of a stopped member.
  std::string address;       ///< New peer address; empty keeps the old one.
  bool accept_tail = false;  ///< Allow truncating a corrupt end of the journal.
  bool json = false;
};

/// Makes a member the sole member after permanent quorum loss.
ExitCode force_reconfigure_command(const ForceReconfigureOptions& options) {
  PosixDisk disk;
  std::vector<Finding> findings;
  const auto reconfigured = cluster::force_reconfigure(
      disk, {.directory = options.data, .address = options.address, .accept_tail = options.accept_tail}, &findings);
  for (const Finding& finding : findings) log(LogLevel::warning, "journal", "{}", describe(finding));
  if (!reconfigured) return report(reconfigured.error());
  if (options.json) {
    print_json_line({{"schema", "lockstep.cluster.force_reconfigure/1"},
                     {"data", options.data},
                     {"node", reconfigured->member.id},
                     {"address", reconfigured->member.address},
                     {"batch", reconfigured->batch},
                     {"removed", reconfigured->left_out}});
    return ExitCode::success;
  }
  const std::string left_out = join(reconfigured->left_out, ", ");
  fmt::print("{}: node {} at {} is the only member from batch {} on\n", options.data, reconfigured->member.id,
             reconfigured->member.address, reconfigured->batch);
  if (!left_out.empty())
    fmt::print(
        "never restart the removed members ({}) with their old data; clear their directories and add them as new "
        "members\n",
        left_out);
  return ExitCode::success;
}

struct ClusterStatusOptions {
  std::vector<std::string> admins;
  std::vector<AdminAddress> members;  ///< Found from `admins`.
  int timeout_ms = default_timeout_ms(2000);
  bool strict = false;
  bool quorum = false;
  bool metrics = false;
  bool json = false;
};

using Line = std::array<std::string, 13>;

std::string or_dash(const std::string& text) {
  return text.empty() ? "-" : text;
}

/// The other roles of a ClusterRow are conditions, which the next column shows.
std::string role_text(const ClusterRow& row) {
  constexpr std::string_view roles[] = {"leader", "follower", "candidate", "voter", "learner", "spare"};
  return std::ranges::count(roles, row.role) != 0 ? row.role : "-";
}

Line line_of(const ClusterRow& row) {
  const std::string node = row.node == 0 ? "?" : fmt::format("{}", row.node);
  const std::string state = state_text(row.conditions);
  if (row.error) return {node, or_dash(row.admin), role_text(row), state, "-", "-", "-", "-", "-", "-", "-", "-", "-"};
  return {node,
          row.admin,
          role_text(row),
          state,
          fmt::format("{}", row.term),
          row.leader == 0 ? "-" : fmt::format("{}", row.leader),
          with_separators(row.committed_batch),
          with_separators(row.applied_batch),
          with_separators(row.durable_batch),
          row.lag ? with_separators(*row.lag) : "-",
          row.checkpoint ? with_separators(row.checkpoint->batch) : "-",
          row.checkpoint ? row.checkpoint->root.short_hex() : "-",
          or_dash(row.build)};
}

void print_holders(const ClusterRow& row) {
  constexpr std::size_t max_shown = 3;
  for (const auto& [resource, holders] : row.status.holders) {
    const bool is_memory = resource == "reply_bytes";
    const bool is_replicated = is_memory || resource == "sessions";
    if (is_replicated && row.node != row.leader) continue;
    const auto describe = [&](const NodeStatus::Holder& holder) {
      return fmt::format("{} ({})", holder.principal == "0" ? "anonymous clients" : "principal " + holder.principal,
                         is_memory ? bytes_text(holder.amount) : with_separators(holder.amount));
    };
    const auto shown = std::span(holders).first(std::min(holders.size(), max_shown));
    fmt::print("      most {}: {}\n", is_memory ? "stored replies" : resource, join(shown, ", ", describe));
  }
}

void print_text(const ClusterReport& summary, const ClusterStatusOptions& options) {
  std::vector<Line> lines{{"node", "admin", "role", "state", "term", "leader", "committed", "applied", "durable", "lag",
                           "checkpoint", "root", "build"}};
  for (const ClusterRow& row : summary.rows) lines.push_back(line_of(row));
  Line widest;
  for (const Line& line : lines)
    for (std::size_t i = 0; i < line.size(); ++i)
      if (line[i].size() > widest[i].size()) widest[i] = line[i];
  for (std::size_t at = 0; at < lines.size(); ++at) {
    std::string text;
    for (std::size_t i = 0; i < lines[at].size(); ++i)
      text += fmt::format("{}{:<{}}", i == 0 ? "" : "  ", lines[at][i], widest[i].size());
    text.erase(text.find_last_not_of(' ') + 1);
    fmt::print("{}\n", text);
    if (at == 0) continue;
    const ClusterRow& row = summary.rows[at - 1];
    if (row.error) fmt::print("      {}\n", row.error->message);
    for (const std::string& note : row.notes) fmt::print("      {}\n", note);
    print_holders(row);
  }
  fmt::print("{} of {} voters reachable; ", summary.reachable, summary.voters);
  if (!summary.durability.empty()) fmt::print("durability {}; ", summary.durability);
  if (summary.connected > summary.reachable) fmt::print("the leader reaches {}; ", summary.connected);
  fmt::print("{}; ", summary.leader == 0 ? "no reachable leader" : fmt::format("leader is node {}", summary.leader));
  if (summary.roots.kind == HashVerdict::Kind::equal) {
    const bool has_fenced =
        std::ranges::any_of(summary.rows, [](const ClusterRow& row) { return row.fenced_at.has_value(); });
    fmt::print("states {}equal up to batch {}\n", has_fenced ? "of the members that are not fenced are " : "",
               with_separators(summary.roots.batch));
  } else {
    fmt::print("states not compared: {}\n", or_dash(summary.roots.reason));
  }
  for (const std::string& alert : summary.alerts) fmt::print("ALERT: {}\n", alert);
  if (!diagnose(summary, options.admins).empty()) fmt::print("next: {}\n", admin_command("recover", options.admins));
  if (!summary.reason.empty()) fmt::print("UNHEALTHY: {}\n", summary.reason);
}

nlohmann::json json_of(const ClusterRow& row, const ClusterStatusOptions& options) {
  nlohmann::json out{{"node", row.node}, {"admin", row.admin}, {"address", row.address}, {"role", row.role}};
  add_conditions(row.conditions, out);
  if (row.error) {
    out["error"] = row.error->message;
    out["notes"] = row.notes;
    return out;
  }
  out.update({{"build", row.build},
              {"term", row.term},
              {"leader", row.leader},
              {"last_batch", row.last_batch},
              {"committed_batch", row.committed_batch},
              {"applied_batch", row.applied_batch},
              {"durable_batch", row.durable_batch},
              {"notes", row.notes}});
  for (const auto& [resource, holders] : row.status.holders)
    for (const NodeStatus::Holder& each : holders)
      out["holders"][resource].push_back({{"principal", each.principal}, {"amount", each.amount}});
  if (row.lag) out["lag"] = *row.lag;
  if (row.fenced_at) out["fenced_at"] = *row.fenced_at;
  if (row.queried && options.metrics) {
    if (const auto text = admin_get(*row.queried, "/metrics", options.timeout_ms)) out["metrics"] = *text;
    if (const auto text = admin_get(*row.queried, "/traffic", options.timeout_ms))
      if (nlohmann::json traffic = parse_json(*text); traffic.is_object()) out["traffic"] = std::move(traffic);
  }
  if (row.checkpoint) {
    out["checkpoint"] = row.checkpoint->batch;
    out["root"] = row.checkpoint->root.hex();
  }
  return out;
}

void print_json(const ClusterReport& summary, const ClusterStatusOptions& options) {
  nlohmann::json out{{"schema", "lockstep.cluster.status/1"},
                     {"healthy", summary.verdict == ExitCode::success},
                     {"reason", summary.reason},
                     {"alerts", summary.alerts},
                     {"leader", summary.leader},
                     {"durability", summary.durability},
                     {"voters", summary.voters},
                     {"reachable", summary.reachable},
                     {"members", nlohmann::json::array()}};
  if (summary.roots.kind == HashVerdict::Kind::equal) out["equal_up_to"] = summary.roots.batch;
  for (const ClusterRow& row : summary.rows) out["members"].push_back(json_of(row, options));
  print_json_line(out);
}

Result<ExitCode> cluster_status_command(const ClusterStatusOptions& options) {
  ClusterReport summary = query_cluster(LOCKSTEP_TRY(find_members(options.admins)), options.timeout_ms);
  if (options.strict) require_of_members(summary, strict_check);
  if (options.quorum) require_of_members(summary, quorum_check);
  if (options.json) {
    print_json(summary, options);
  } else {
    print_text(summary, options);
  }
  return summary.verdict;
}

struct ClockAcceptOptions {
  std::vector<std::string> admins;
  bool json = false;
};

Result<void> accept_clock(const ClockAcceptOptions& options) {
  const int timeout_ms = default_timeout_ms(10'000);
  const AdminAddress at = LOCKSTEP_TRY(find_leader_admin(options.admins));
  const std::string leader = at.text();
  nlohmann::json page = parse_json(LOCKSTEP_TRY(admin_post(at, "/clock/accept", timeout_ms)));
  if (!page.is_object() || page["schema"] != "lockstep.clock.accept/1" || !page["message"].is_string())
    return fail(ErrorCode::incomplete, fmt::format("{}: the reply is not valid lockstep.clock.accept/1 JSON", leader));
  const auto message = page["message"].get<std::string>();
  if (page["outcome"] != "done")
    return fail(page["outcome"] == "rejected" ? ErrorCode::usage : ErrorCode::incomplete,
                fmt::format("{}: {}", leader, message));
  fmt::print("{}\n", options.json ? json_text(page) : message);
  return {};
}

}  // namespace

void add_cluster(cli::Command parent) {
  cli::Command group = parent.add("cluster", "Inspect and manage a cluster");
  auto options = std::make_shared<ClusterStatusOptions>();
  cli::Command status = group.add("status", "Show each member's role, state, progress and state hash",
                                  [options] { return conclude(cluster_status_command(*options)); });
  add_admin_list(status, &options->admins);
  status.integer("--timeout-ms", &options->timeout_ms, "Time to wait for each member", 1, 600'000);
  status.flag("--strict", &options->strict, "Fail unless every member is reachable, ready and without a fault");
  status.flag("--quorum", &options->quorum, "Fail unless every member has caught up, so that one may be stopped");
  status.flag("--metrics", &options->metrics, "With --json, include each member's /metrics and /traffic");
  add_admin_options(status);
  status.json_flag(&options->json);
  add_cluster_changes(group);
  add_compare(group);
  add_snapshot(group);
  add_compact(group);
  add_link(group);
}

void add_force_reconfigure(cli::Command recover) {
  auto options = std::make_shared<ForceReconfigureOptions>();
  cli::Command command = recover.add(
      "force-reconfigure",
      "Make a stopped member the sole member after permanent quorum loss. Writes missing from its log are lost",
      [options] { return force_reconfigure_command(*options); });
  command.text("--data", &options->data, "Data directory of the stopped member").required();
  command.text("--address", &options->address,
               "New peer address (HOST:PORT), if it has changed. You must also put it in [cluster] members");
  command.flag("--accept-tail", &options->accept_tail,
               "Truncate a corrupt journal tail. This can discard acknowledged writes");
  command.json_flag(&options->json);
}

void add_clock(cli::Command recover) {
  auto options = std::make_shared<ClockAcceptOptions>();
  cli::Command command = recover.add(
      "clock", "Move cluster time forward to the leader's clock. Timers that become due fire; this cannot be undone",
      [options] { return conclude(accept_clock(*options)); });
  add_admin_list(command, &options->admins);
  add_admin_options(command);
  command.json_flag(&options->json);
}

}  // namespace lockstep
