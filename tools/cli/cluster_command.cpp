// SPDX-License-Identifier: Apache-2.0
#include "tools/cli/cluster_command.hpp"

#include <fmt/format.h>

#include <algorithm>
#include <array>
#include <memory>
#include <nlohmann/json.hpp>

#include "base/decimal.hpp"
#include "tools/cli/admin_options.hpp"
#include "tools/cli/cluster_status.hpp"
#include "tools/cli/output.hpp"

namespace lockstep {
namespace {

struct ClusterStatusOptions {
  std::vector<std::string> admins;
  int timeout_ms = 2000;
  bool strict = false;
  bool metrics = false;
  bool json = false;
};

using Line = std::array<std::string, 12>;

std::string or_dash(const std::string& text) {
  return text.empty() ? "-" : text;
}

Line line_of(const ClusterRow& row) {
  const std::string node = row.node == 0 ? "?" : fmt::format("{}", row.node);
  if (row.error) return {node, or_dash(row.address), or_dash(row.role), "-", "-", "-", "-", "-", "-", "-", "-", "-"};
  return {node,
          or_dash(row.address),
          row.role,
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

void print_text(const ClusterReport& summary) {
  std::vector<Line> lines{{"node", "address", "role", "term", "leader", "committed", "applied", "durable", "lag",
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
  }
  fmt::print("{} of {} voters reachable; ", summary.reachable, summary.voters);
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
  if (!summary.reason.empty()) fmt::print("UNHEALTHY: {}\n", summary.reason);
}

nlohmann::json json_of(const ClusterRow& row, const ClusterStatusOptions& options) {
  nlohmann::json out{{"node", row.node}, {"admin", row.admin}, {"address", row.address}, {"role", row.role}};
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
  if (row.lag) out["lag"] = *row.lag;
  if (row.fenced_at) out["fenced_at"] = *row.fenced_at;
  if (const auto admin = parse_admin_address(row.admin); admin && options.metrics) {
    if (const auto text = admin_get(*admin, "/metrics", options.timeout_ms)) out["metrics"] = *text;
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
                     {"leader", summary.leader},
                     {"voters", summary.voters},
                     {"reachable", summary.reachable},
                     {"members", nlohmann::json::array()}};
  if (summary.roots.kind == HashVerdict::Kind::equal) out["equal_up_to"] = summary.roots.batch;
  for (const ClusterRow& row : summary.rows) out["members"].push_back(json_of(row, options));
  print_json_line(out);
}

ExitCode cluster_status_command(const ClusterStatusOptions& options) {
  ClusterReport summary = query_cluster(options.admins, options.timeout_ms);
  if (options.strict) require_healthy_members(summary);
  if (options.json) {
    print_json(summary, options);
  } else {
    print_text(summary);
  }
  return summary.verdict;
}

}  // namespace

void add_cluster(cli::Command parent) {
  cli::Command group = parent.add("cluster", "Inspect and manage a cluster");
  auto options = std::make_shared<ClusterStatusOptions>();
  cli::Command status = group.add("status", "Show each member's role, progress and state hash",
                                  [options] { return cluster_status_command(*options); });
  status.list("--admin", &options->admins, "Admin addresses (HOST:PORT) of one or more members")
      .comma_separated()
      .required();
  status.integer("--timeout-ms", &options->timeout_ms, "Time to wait for each member", 1, 600'000);
  status.flag("--strict", &options->strict, "Fail unless every member is reachable, ready and caught up");
  status.flag("--metrics", &options->metrics, "With --json, include each member's /metrics text");
  add_admin_options(status);
  status.json_flag(&options->json);
  add_cluster_changes(group);
  add_cluster_unfence(group);
  add_force_reconfigure(group);
}

}  // namespace lockstep
