// SPDX-License-Identifier: Apache-2.0
#include "server/admin/node_status.hpp"

#include <nlohmann/json.hpp>

#include "base/json_text.hpp"
#include "replay/core/position.hpp"
#include "server/admin/member_state.hpp"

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
                                                admin_members, fetching, repairing)
NLOHMANN_DEFINE_TYPE_NON_INTRUSIVE_WITH_DEFAULT(NodeStatus::Clock, alarm, offset_ms)
NLOHMANN_DEFINE_TYPE_NON_INTRUSIVE_WITH_DEFAULT(NodeStatus::Upgrade, phase, has_snapshot, attempt, term, plan,
                                                expected_pause_ms, reason, pause_ms, expected_save_ms, save_ms)
NLOHMANN_DEFINE_TYPE_NON_INTRUSIVE_WITH_DEFAULT(NodeStatus::Fence, at_batch, reason)
NLOHMANN_DEFINE_TYPE_NON_INTRUSIVE_WITH_DEFAULT(NodeStatus::Halt, invocation, description, crashes)
NLOHMANN_DEFINE_TYPE_NON_INTRUSIVE_WITH_DEFAULT(NodeStatus::Ban, invocation, description)
NLOHMANN_DEFINE_TYPE_NON_INTRUSIVE_WITH_DEFAULT(NodeStatus::StuckCall, id, actor_type, request, handler, trap, attempts)
NLOHMANN_DEFINE_TYPE_NON_INTRUSIVE_WITH_DEFAULT(NodeStatus::StuckCalls, count, first, timers, upgrades)
NLOHMANN_DEFINE_TYPE_NON_INTRUSIVE_WITH_DEFAULT(NodeStatus::Holder, principal, amount)
NLOHMANN_DEFINE_TYPE_NON_INTRUSIVE_WITH_DEFAULT(NodeStatus::Replay, seq, last_seq)
NLOHMANN_DEFINE_TYPE_NON_INTRUSIVE_WITH_DEFAULT(NodeStatus, data, replica, incarnation, release, durability, io,
                                                sqpoll_cpu, registered_buffers, perimeters, executors, threads, listen,
                                                ipc, http, resp, batch_sealed, batch_executed, live, ready, not_ready,
                                                stalled, failed, failure, disk_full, memory_full, journal_corrupt,
                                                clock, cluster, upgrade, fenced, last_break, halted, stuck_calls,
                                                waiting_actors, stopped_links, replaying, skips, bans, alerts, holders,
                                                redacted)

namespace {

constexpr const char* status_schema = "lockstep.status/1";

void erase_nulls(nlohmann::json& value) {
  if (!value.is_structured()) return;
  for (auto each = value.begin(); each != value.end();) {
    erase_nulls(*each);
    each = each->is_null() ? value.erase(each) : std::next(each);
  }
}

}  // namespace

std::string encode_status(const NodeStatus& status) {
  nlohmann::json page = status;
  erase_nulls(page);
  page["schema"] = status_schema;

  const std::vector<Condition> conditions = conditions_of(status);
  page["state"] = state_name(conditions);
  if (!conditions.empty()) page["reason"] = reason_name(conditions.front());
  return json_text(page);
}

Result<NodeStatus> decode_status(std::string_view text) {
  const auto invalid = fail(ErrorCode::incomplete, std::string("the reply is not valid ") + status_schema + " JSON");
  try {
    const nlohmann::json page = parse_json(text);
    if (page.at("schema") != status_schema || !page.contains("cluster")) return invalid;
    return page.get<NodeStatus>();
  } catch (const nlohmann::json::exception&) {
    return invalid;
  }
}

}  // namespace lockstep
