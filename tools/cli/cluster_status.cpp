// SPDX-License-Identifier: Apache-2.0
#include "tools/cli/cluster_status.hpp"

#include <fmt/format.h>

#include <algorithm>
#include <nlohmann/json.hpp>
#include <set>
#include <tuple>
#include <utility>

#include "base/decimal.hpp"
#include "base/json_text.hpp"
#include "runtime/cluster/membership/membership_view.hpp"
#include "server/admin/admin_client.hpp"

namespace lockstep {
namespace {

/// Role reported by a member that is repairing its journal. Such a member does not vote.
constexpr std::string_view repairing_role = "repairing";
constexpr std::string_view clock_note = "CLOCK: its clock disagrees with cluster time; check its time service";

std::uint64_t number_in(const nlohmann::json& page, const char* key) {
  const auto found = page.find(key);
  return found == page.end() || !found->is_number_unsigned() ? 0 : found->get<std::uint64_t>();
}

std::string text_in(const nlohmann::json& page, const char* key) {
  const auto found = page.find(key);
  return found == page.end() || !found->is_string() ? std::string() : found->get<std::string>();
}

bool is_set(const nlohmann::json& page, const char* key) {
  const auto found = page.find(key);
  return found != page.end() && found->is_boolean() && found->get<bool>();
}

void read_members(const nlohmann::json& cluster, ClusterRow& row) {
  const auto listed = cluster.find("members");
  if (listed == cluster.end() || !listed->is_array()) return;
  for (const nlohmann::json& entry : *listed) {
    if (!entry.is_object()) continue;
    KnownMember known{.node = number_in(entry, "node"),
                      .address = text_in(entry, "address"),
                      .role = text_in(entry, "role"),
                      .durable_batch = {},
                      .catch_up = text_in(entry, "catch_up"),
                      .diverged_at = number_in(entry, "diverged_at"),
                      .is_connected = is_set(entry, "connected"),
                      .has_clock_alarm = is_set(entry, "clock_alarm"),
                      .is_behind = is_set(entry, "behind")};
    if (entry.contains("durable_batch")) known.durable_batch = number_in(entry, "durable_batch");
    row.members.push_back(std::move(known));
  }
}

std::string repair_note(const nlohmann::json& repairing) {
  if (number_in(repairing, "gaps") == 0) return "repairing its journal: " + text_in(repairing, "activity");
  return fmt::format("repairing its journal: batches {} to {} missing, {} fetched, {} left; {}",
                     number_in(repairing, "first_batch"), number_in(repairing, "last_batch"),
                     number_in(repairing, "fetched_batches"), pluralize(number_in(repairing, "gaps"), "gap"),
                     text_in(repairing, "activity"));
}

void read_notes(const nlohmann::json& page, const nlohmann::json& cluster, ClusterRow& row) {
  if (const auto repairing = cluster.find("repairing"); repairing != cluster.end() && repairing->is_object())
    row.notes.push_back(repair_note(*repairing));
  if (is_set(page, "failed")) row.notes.push_back("FAILED: " + text_in(page, "failure"));
  if (const auto fenced = page.find("fenced"); fenced != page.end() && fenced->is_object()) {
    row.fenced_at = number_in(*fenced, "at_batch");
    row.notes.push_back(
        fmt::format("FENCED: state diverged from the majority at batch {}; the member stores the log and votes but "
                    "does not execute. Fix the cause, stop it and run: lockstep cluster unfence --data {}",
                    *row.fenced_at, text_in(page, "data")));
  }
  if (const auto halted = page.find("halted"); halted != page.end())
    row.notes.push_back(fmt::format(
        "HALTED before {}, which crashes the program; the member stores the log and votes. Run: lockstep skip {} "
        "--admin {}. Or fix the program, stop the member and run: lockstep cluster unfence --data {}",
        text_in(*halted, "description"), text_in(*halted, "invocation"), row.admin, text_in(page, "data")));
  if (row.has_clock_alarm) row.notes.emplace_back(clock_note);
  if (row.is_disk_full) row.notes.emplace_back("no space left for its journal");
  if (is_set(cluster, "recovering"))
    row.notes.emplace_back("recovering: its log may be incomplete; cannot lead or vote normally until caught up");
  if (row.has_lost_data) row.notes.emplace_back("LOST acknowledged batches: its directory was erased or restored");
  if (row.notes.empty() && !row.not_ready.empty()) row.notes.push_back("NOT READY: " + row.not_ready);
  if (is_set(cluster, "installing")) row.notes.emplace_back("installing a snapshot");
  if (const std::uint64_t to = number_in(cluster, "transferring_to"); to != 0)
    row.notes.push_back(fmt::format("transferring leadership to node {}", to));
}

const KnownMember* find_known(const std::vector<KnownMember>& members, std::uint64_t node) {
  const auto found = std::ranges::find(members, node, &KnownMember::node);
  return found == members.end() ? nullptr : &*found;
}

/// Returns the leader with the highest term or, without a leader, the most up-to-date member.
const ClusterRow* most_authoritative(const std::vector<ClusterRow>& rows) {
  const ClusterRow* best = nullptr;
  const auto rank = [](const ClusterRow& row) {
    return std::tuple(row.role == "leader" ? row.term : 0, row.term, row.committed_batch);
  };
  for (const ClusterRow& row : rows)
    if (!row.error && !row.members.empty() && (best == nullptr || rank(row) > rank(*best))) best = &row;
  return best;
}

/// Adds a note to each member, reachable or not, whose state a peer reports as different from the majority's.
void note_divergence(ClusterReport& summary) {
  for (ClusterRow& row : summary.rows) {
    for (const ClusterRow& other : summary.rows) {
      const KnownMember* const known = other.node == row.node ? nullptr : find_known(other.members, row.node);
      if (known == nullptr || known->diverged_at == 0) continue;
      row.notes.push_back(fmt::format("node {} reports that this member diverged from the majority at batch {}",
                                      other.node, known->diverged_at));
      break;
    }
  }
}

void apply_leader_view(ClusterRow& row, const ClusterRow& leader, const KnownMember& known) {
  if (row.node == leader.node) {
    row.lag = 0;
  } else if (known.durable_batch) {
    // Prefer the member's own durable index if it is higher: the leader's match index lags after the member restarts.
    row.lag = leader.last_batch - std::min(leader.last_batch, std::max(row.durable_batch, *known.durable_batch));
  }
  // The member itself learns this late, because the leader's report waits behind the batches that it lacks.
  if (known.is_behind && row.not_ready != cluster::behind_problem) {
    row.notes.push_back(fmt::format("NOT READY: {}", cluster::behind_problem));
    if (row.not_ready.empty()) row.not_ready = cluster::behind_problem;
  }
  if (known.role != "learner") return;
  if (known.catch_up == "finished" || row.lag == 0)
    row.notes.emplace_back("caught up; ready for promotion");
  else if (known.catch_up == "running")
    row.notes.emplace_back("catching up");
}

void add_missing_members(ClusterReport& summary, const ClusterRow& authority) {
  std::vector<KnownMember> missing;
  for (const KnownMember& known : authority.members)
    if (std::ranges::find(summary.rows, known.node, &ClusterRow::node) == summary.rows.end()) missing.push_back(known);
  const auto is_unreachable = [](const ClusterRow& row) { return row.error && row.node == 0; };
  if (missing.size() == 1 && std::ranges::count_if(summary.rows, is_unreachable) == 1) {
    ClusterRow& row = *std::ranges::find_if(summary.rows, is_unreachable);
    row.node = missing[0].node, row.address = missing[0].address, row.role = missing[0].role;
    return;
  }
  for (const KnownMember& known : missing) {
    ClusterRow row;
    row.node = known.node;
    row.address = known.address;
    row.role = known.role;
    row.error = Error{ErrorCode::incomplete, "unreachable, or not listed in --admin"};
    summary.rows.push_back(std::move(row));
  }
}

/// Adds the connection status and clock alarm that the member `authority` reports for each of its peers. This also
/// covers members that the command did not query.
void add_peer_reports(ClusterReport& summary, const ClusterRow& authority) {
  for (const KnownMember& known : authority.members) {
    ClusterRow& row = *std::ranges::find(summary.rows, known.node, &ClusterRow::node);
    if (row.error && known.is_connected) row.notes.push_back(fmt::format("connected to node {}", authority.node));
    if (known.has_clock_alarm && !std::exchange(row.has_clock_alarm, true)) row.notes.emplace_back(clock_note);
    if (summary.leader != 0 && known.role == "voter" && (known.is_connected || known.node == summary.leader))
      ++summary.connected;
  }
}

/// Returns why a member is not fully healthy, or an empty string.
std::string member_problem(const ClusterRow& row) {
  if (row.error) return row.error->message;
  if (!row.not_ready.empty()) return row.not_ready;
  if (row.has_clock_alarm) return "the clock disagrees with cluster time";
  if (row.is_disk_full) return "the disk is full";
  if (row.role == repairing_role || !row.lag) return "not caught up with the leader";
  return {};
}

void assess_health(ClusterReport& summary) {
  const auto set_verdict = [&](ExitCode verdict, std::string reason) {
    summary.verdict = verdict;
    summary.reason = std::move(reason);
  };
  if (summary.roots.kind == HashVerdict::Kind::diverged)
    return set_verdict(ExitCode::different,
                       fmt::format("member states diverged: equal up to batch {}, different at {}",
                                   summary.roots.last_equal_batch, summary.roots.first_different_batch));
  if (summary.roots.kind == HashVerdict::Kind::incompatible)
    return set_verdict(ExitCode::incompatible, summary.roots.reason);
  // A member whose state differs from the majority's is fenced: it stops executing and hashing. The hash comparison
  // above therefore does not cover it.
  for (const ClusterRow& row : summary.rows)
    if (row.fenced_at)
      return set_verdict(
          ExitCode::different,
          fmt::format("node {} diverged from the majority at batch {} and is fenced", row.node, *row.fenced_at));
  for (const ClusterRow& row : summary.rows)
    if (row.has_lost_data)
      return set_verdict(
          ExitCode::incomplete,
          fmt::format("node {} has lost acknowledged batches and has not caught up; check its data directory",
                      row.node));
  if (summary.voters == 0) return set_verdict(ExitCode::incomplete, "no reachable node knows the membership");
  const bool sees_quorum = 2 * std::max(summary.reachable, summary.connected) > summary.voters;
  const auto follows_leader = [](const ClusterRow& row) { return row.leader != 0 && row.not_ready.empty(); };
  if (const auto row = std::ranges::find_if(summary.rows, follows_leader);
      !sees_quorum && summary.leader == 0 && row != summary.rows.end())
    return set_verdict(
        ExitCode::incomplete,
        fmt::format("no reachable leader; node {} follows node {}, so check that --admin lists that node", row->node,
                    row->leader));
  if (!sees_quorum)
    return set_verdict(ExitCode::incomplete,
                       fmt::format("{} of {} voters reachable: no quorum", summary.reachable, summary.voters));
  if (summary.leader == 0) return set_verdict(ExitCode::incomplete, "no reachable leader");
  const ClusterRow& leader = *std::ranges::find(summary.rows, summary.leader, &ClusterRow::node);
  if (!leader.not_ready.empty())
    return set_verdict(ExitCode::incomplete,
                       fmt::format("the leader, node {}, is not ready: {}", leader.node, leader.not_ready));
  set_verdict(ExitCode::success, {});
}

Result<ClusterRow> query_member(const std::string& admin, int timeout_ms) {
  const auto at = LOCKSTEP_TRY(parse_admin_address(admin));
  const auto body = LOCKSTEP_TRY(admin_get(at, "/status", timeout_ms));
  return read_cluster_row(admin, body);
}

/// Sets the role "deposed" for each member that claims to lead although another member knows a leader in a later term.
void mark_deposed_leaders(std::vector<ClusterRow>& rows) {
  for (ClusterRow& row : rows) {
    const auto knows_later_leader = [&](const ClusterRow& other) { return other.leader != 0 && other.term > row.term; };
    if (row.role == "leader" && std::ranges::any_of(rows, knows_later_leader)) row.role = "deposed";
  }
}

}  // namespace

Result<ClusterRow> read_cluster_row(const std::string& admin, const std::string& body) {
  const nlohmann::json page = parse_json(body);
  if (!page.is_object() || text_in(page, "schema") != "lockstep.status/1")
    return fail(ErrorCode::incomplete, "the reply is not valid lockstep.status/1 JSON");
  const auto cluster = page.find("cluster");
  if (cluster == page.end() || !cluster->is_object())
    return fail(ErrorCode::incomplete, "the node is not a cluster member");
  ClusterRow row;
  row.admin = admin;
  row.node = number_in(*cluster, "node");
  row.address = text_in(*cluster, "peers");
  row.role = is_set(*cluster, "stale") ? "stuck" : text_in(*cluster, "role");
  row.not_ready = text_in(page, "not_ready");
  row.has_lost_data = is_set(*cluster, "lost_batches");
  row.has_clock_alarm = page.contains("clock") && is_set(page["clock"], "alarm");
  row.is_disk_full = is_set(*cluster, "disk_full");
  row.build = text_in(*cluster, "build");
  row.term = number_in(*cluster, "term");
  row.leader = number_in(*cluster, "leader");
  row.last_batch = number_in(*cluster, "last_batch");
  row.durable_batch = number_in(*cluster, "durable_batch");
  row.committed_batch = number_in(*cluster, "committed_batch");
  row.applied_batch = number_in(*cluster, "applied_batch");
  read_members(*cluster, row);
  if (const KnownMember* const listed = find_known(row.members, row.node)) row.address = listed->address;
  read_notes(page, *cluster, row);
  if (row.role == repairing_role) return row;
  if (row.members.empty()) return row;  // A node that has just started does not list the members yet.
  if (const KnownMember* const self = find_known(row.members, row.node); self == nullptr) {
    row.role = "non-member";
  } else if (self->role != "voter") {
    row.role = self->role;
  }
  return row;
}

ClusterReport make_cluster_report(std::vector<ClusterRow> rows, const std::vector<HashSource>& sources) {
  ClusterReport summary;
  summary.rows = std::move(rows);
  mark_deposed_leaders(summary.rows);
  summary.roots = compare_hashes(sources, std::nullopt);
  if (const ClusterRow* const best = most_authoritative(summary.rows); best != nullptr) {
    const ClusterRow authority = *best;
    const bool leads = authority.role == "leader";
    if (leads) summary.leader = authority.node;
    std::set<std::uint64_t> counted;
    for (ClusterRow& row : summary.rows) {
      const KnownMember* const known = row.error ? nullptr : find_known(authority.members, row.node);
      if (known == nullptr) continue;
      if (leads) apply_leader_view(row, authority, *known);
      if (known->role == "voter" && row.role != repairing_role && counted.insert(row.node).second) ++summary.reachable;
    }
    for (const KnownMember& known : authority.members) summary.voters += known.role == "voter" ? 1U : 0U;
    add_missing_members(summary, authority);
    add_peer_reports(summary, authority);
  }
  note_divergence(summary);
  std::ranges::sort(summary.rows, {},
                    [](const ClusterRow& row) { return std::pair(row.node == 0 ? UINT64_MAX : row.node, row.admin); });
  assess_health(summary);
  return summary;
}

void require_healthy_members(ClusterReport& summary) {
  for (const ClusterRow& row : summary.rows) {
    const std::string problem = member_problem(row);
    if (summary.verdict != ExitCode::success || problem.empty()) continue;
    summary.verdict = ExitCode::incomplete;
    summary.reason = row.node == 0 ? problem : fmt::format("node {}: {}", row.node, problem);
  }
}

ClusterReport query_cluster(const std::vector<std::string>& admins, int timeout_ms) {
  std::vector<ClusterRow> rows;
  std::vector<HashSource> sources;
  for (const std::string& admin : admins) {
    Result<ClusterRow> row = query_member(admin, timeout_ms);
    if (!row) {
      ClusterRow unreachable_row;
      unreachable_row.admin = admin;
      unreachable_row.error = row.error();
      rows.push_back(std::move(unreachable_row));
      continue;
    }
    HashSource source = load_hash_source(admin, timeout_ms);
    if (!source.error) {
      row->checkpoint = source.checkpoints.back();
      if (!row->fenced_at) sources.push_back(std::move(source));
    }
    rows.push_back(std::move(*row));
  }
  return make_cluster_report(std::move(rows), sources);
}

}  // namespace lockstep
