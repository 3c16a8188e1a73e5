// SPDX-License-Identifier: Apache-2.0
#include "server/admin/node_status.hpp"

#include <fmt/format.h>

#include <algorithm>
#include <nlohmann/json.hpp>
#include <tuple>

#include "base/json_text.hpp"
#include "replay/core/position.hpp"

template <class T>
struct nlohmann::adl_serializer<std::optional<T>> {
  static void to_json(json& out, const std::optional<T>& value) { out = value ? json(*value) : json(); }
  static void from_json(const json& in, std::optional<T>& value) {
    T read{};
    if (!in.is_null()) value = in.get_to(read);
  }
};

namespace lockstep {

NLOHMANN_DEFINE_TYPE_NON_INTRUSIVE_WITH_DEFAULT(NodeStatus::Member, node, address, admin, role, connected, clock_alarm,
                                                diverged_at, behind, durable_batch, catch_up)
NLOHMANN_DEFINE_TYPE_NON_INTRUSIVE_WITH_DEFAULT(NodeStatus::Fetch, batch, bytes, total_bytes)
NLOHMANN_DEFINE_TYPE_NON_INTRUSIVE_WITH_DEFAULT(NodeStatus::Repair, gaps, first_batch, last_batch, fetched_batches,
                                                activity)
NLOHMANN_DEFINE_TYPE_NON_INTRUSIVE_WITH_DEFAULT(NodeStatus::Cluster, node, name, build, encrypted, peers, role, term,
                                                leader, stale, lost_batches, accepts_requests, last_batch, last_term,
                                                durable_batch, committed_batch, applied_batch, recovering,
                                                resumed_after_batch, installing, transferring_to, disk_full, members,
                                                admin_members, public_key, fetching, repairing)
NLOHMANN_DEFINE_TYPE_NON_INTRUSIVE_WITH_DEFAULT(NodeStatus::Clock, alarm, offset_ms)
NLOHMANN_DEFINE_TYPE_NON_INTRUSIVE_WITH_DEFAULT(NodeStatus::Upgrade, phase, has_snapshot, attempt, term, plan,
                                                expected_pause_ms, reason, pause_ms, expected_save_ms, save_ms)
NLOHMANN_DEFINE_TYPE_NON_INTRUSIVE_WITH_DEFAULT(NodeStatus::Fence, at_batch, reason)
NLOHMANN_DEFINE_TYPE_NON_INTRUSIVE_WITH_DEFAULT(NodeStatus::Halt, invocation, description, crashes, source, skip_effect,
                                                skip_warning)
NLOHMANN_DEFINE_TYPE_NON_INTRUSIVE_WITH_DEFAULT(NodeStatus::Ban, invocation, description, cause)
NLOHMANN_DEFINE_TYPE_NON_INTRUSIVE_WITH_DEFAULT(NodeStatus::StuckCall, id, actor_type, request, handler, trap, attempts)
NLOHMANN_DEFINE_TYPE_NON_INTRUSIVE_WITH_DEFAULT(NodeStatus::StuckCalls, count, first, timers, upgrades)
NLOHMANN_DEFINE_TYPE_NON_INTRUSIVE_WITH_DEFAULT(NodeStatus::Loss, actor_type, message, trap, count, first_invocation,
                                                latest_invocation, skipped)
NLOHMANN_DEFINE_TYPE_NON_INTRUSIVE_WITH_DEFAULT(NodeStatus::Holder, principal, amount)
NLOHMANN_DEFINE_TYPE_NON_INTRUSIVE_WITH_DEFAULT(NodeStatus::Replay, seq, last_seq)
NLOHMANN_DEFINE_TYPE_NON_INTRUSIVE_WITH_DEFAULT(NodeStatus, data, replica, incarnation, release, durability, io,
                                                sqpoll_cpu, registered_buffers, perimeters, executors, threads, listen,
                                                ipc, http, resp, batch_sealed, batch_executed, rescue_directory,
                                                stalled, failed, failure, disk_full, memory_full, journal_corrupt,
                                                clock, cluster, upgrade, fenced, last_break, halted, stuck_calls,
                                                waiting_actors, stopped_links, replaying, skips, bans, alerts, holders,
                                                losses, redacted)

namespace {

constexpr const char* status_schema = "lockstep.status/1";

void erase_nulls(nlohmann::json& value) {
  if (!value.is_structured()) return;
  for (auto each = value.begin(); each != value.end();) {
    erase_nulls(*each);
    each = each->is_null() ? value.erase(each) : std::next(each);
  }
}

Symptoms read_conditions(const nlohmann::json& listed) {
  Symptoms symptoms;
  for (const nlohmann::json& each : listed) {
    const auto name = each.at("name").get<std::string>();
    const auto detail = each.at("detail").get<std::string>();
    if (const std::optional<Condition> condition = find_condition(name))
      symptoms.add(*condition, detail);
    else if (!each.value("alert", "").empty())
      symptoms.add(Condition::unreachable, fmt::format("{}; this version of the command does not know that", detail));
  }
  return symptoms;
}

/// A node of version 0.6.0 or earlier lists no conditions.
Symptoms infer_conditions(const NodeStatus& status, const std::string& not_ready) {
  using enum Condition;
  const NodeStatus::Cluster& cluster = status.cluster;
  const auto self = std::ranges::find(cluster.members, cluster.node, &NodeStatus::Member::node);
  const bool is_listed = self != cluster.members.end();

  const std::tuple<Condition, bool, std::string> evidence[] = {
      {failed, status.failed, status.failure.value_or("")},
      {fenced, status.fenced.has_value(), "the node is fenced"},
      {halted, status.halted.has_value(), "the node is halted"},
      {disk_full, status.disk_full || cluster.disk_full, "the disk is full"},
      {memory_full, status.memory_full, "the memory is full"},
      {stalled, status.stalled || cluster.stale, not_ready},
      {not_a_member, !is_listed && !cluster.members.empty(), "the node is not a member of the cluster"},
      {lost_writes, cluster.resumed_after_batch != 0, "acknowledged writes may be lost"},
      {cluster.peers.empty() ? corrupt_journal : repairing, status.journal_corrupt, "a journal segment is corrupt"},
      {wrong_clock, status.clock.alarm, "the clock disagrees with cluster time"},
      {replaying, status.replaying.has_value(), not_ready},
      {repairing, cluster.repairing.has_value(), not_ready},
      {recovering, cluster.recovering || cluster.lost_batches, not_ready},
      {fetching_snapshot, cluster.installing || cluster.fetching, not_ready},
      {stopped_link, !status.stopped_links.empty(), "a link has stopped"},
      {stuck, status.stuck_calls.has_value(), "a handler is stuck"},
      {skipped, !status.skips.empty(), "a crash was skipped"},
      {banned, !status.bans.empty(), "a request is banned"},
      {learner, is_listed && self->role != "voter", "the member is a learner"},
  };

  Symptoms symptoms;
  for (const auto& [condition, holds, detail] : evidence)
    if (holds) symptoms.add(condition, detail);

  if (!not_ready.empty() && symptoms.first_failing(ready_check) == nullptr)
    symptoms.add(cluster.leader == 0 ? no_leader : behind, not_ready);
  return symptoms;
}

}  // namespace

void add_conditions(const Symptoms& symptoms, nlohmann::json& page) {
  page["conditions"] = nlohmann::json::array();
  for (const auto& [condition, detail] : symptoms) {
    const ConditionRow& row = row_of(condition);
    page["conditions"].push_back({{"name", row.name}, {"detail", detail}, {"alert", row.alert}});
  }

  page["state"] = state_name(symptoms.state());
  if (symptoms.state() != MemberState::serving) page["reason"] = row_of(symptoms.begin()->condition).name;
}

std::string encode_status(const NodeStatus& status) {
  nlohmann::json page = status;
  erase_nulls(page);
  page["schema"] = status_schema;

  add_conditions(status.conditions, page);
  const Symptom* const not_ready = status.conditions.first_failing(ready_check);
  page["live"] = status.conditions.first_failing(live_check) == nullptr;
  page["ready"] = not_ready == nullptr;
  if (not_ready != nullptr) page["not_ready"] = not_ready->detail;
  return json_text(page);
}

Result<NodeStatus> decode_status(std::string_view text) {
  const auto invalid = fail(ErrorCode::incomplete, std::string("the reply is not valid ") + status_schema + " JSON");
  try {
    const nlohmann::json page = parse_json(text);
    if (page.at("schema") != status_schema || !page.contains("cluster")) return invalid;

    auto status = page.get<NodeStatus>();
    status.conditions = page.contains("conditions") ? read_conditions(page["conditions"])
                                                    : infer_conditions(status, page.value("not_ready", ""));
    return status;
  } catch (const nlohmann::json::exception&) {
    return invalid;
  }
}

}  // namespace lockstep
