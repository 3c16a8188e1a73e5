// SPDX-License-Identifier: Apache-2.0
#include "server/admin/block_api.hpp"

#include <fmt/format.h>

#include <nlohmann/json.hpp>
#include <vector>

#include "base/json_text.hpp"
#include "base/log.hpp"
#include "base/text.hpp"
#include "runtime/core/blocked_principals.hpp"
#include "runtime/core/genesis.hpp"
#include "server/admin/operator_record.hpp"

namespace lockstep {

std::string handle_block_request(const NodeView& node, const std::string& verb,
                                 std::map<std::string, std::string> parameters, const OperatorName& caller) {
  const auto reply = [&](const char* outcome, const std::string& message, std::uint64_t batch = 0) {
    return json_text(
        {{"schema", "lockstep.cluster.block/1"}, {"outcome", outcome}, {"message", message}, {"batch", batch}});
  };
  if (!parameters.contains("attempt")) parameters["attempt"] = std::to_string(secure_random());
  const Principal principal = parse_decimal<Principal>(parameters["principal"]).value_or(anonymous);
  const auto attempt = parse_decimal<std::uint64_t>(parameters["attempt"]);
  if (principal == anonymous || !attempt || parameters.size() != 2)
    return reply("rejected", verb + " takes principal=NUMBER, which must not be 0, and optionally attempt=NUMBER");

  const RecordKind kind = verb == "block" ? RecordKind::block : RecordKind::unblock;
  const BlockOrder order{principal, *attempt};
  if (node.replica.is_log_only() && !node.replica.fence()) {
    const std::optional<std::uint64_t> batch = commit_while_waiting(node, {caller, kind, object_bytes(order)});
    if (!batch) return reply("not_leader", node.not_leader_text());
    log(LogLevel::info, "admin", "operator {} {}s principal {}", caller.text(), verb, principal);
    return reply("done", "", *batch);
  }

  const BlockedPrincipals& blocked = node.replica.execution().blocked();
  const auto has_executed = [&] { return blocked.find_receipt(kind, order).has_value(); };
  if (!has_executed()) {
    if (append_operator_record(node, {caller, kind, object_bytes(order)}, has_executed) == RecordReceipt::not_leader)
      return reply("not_leader", node.not_leader_text());
    log(LogLevel::info, "admin", "operator {} {}s principal {}", caller.text(), verb, principal);
  }

  const auto receipt = blocked.find_receipt(kind, order);
  if (!receipt) return reply("incomplete", "the change has not been committed and executed yet");
  if (receipt->was_full)
    return reply("rejected", fmt::format("cannot block principal {}: {} principals are blocked, which is the limit; "
                                         "unblock those whose tokens have expired",
                                         principal, BlockedPrincipals::max_size));
  return reply("done", "", receipt->batch);
}

std::string blocked_page(const NodeView& node) {
  nlohmann::json page{
      {"schema", "lockstep.cluster.blocked/1"}, {"outcome", "done"}, {"message", ""}, {"batch", node.executed_batch()}};
  if (!node.replica.has_state()) {
    page["outcome"] = "incomplete";
    page["message"] = fmt::format("this member {} and has no state; ask another member",
                                  node.replica.fence() ? "is fenced" : "has crashed");
    return json_text(page);
  }
  std::vector<std::string> principals;  // JavaScript and jq would round the numbers.
  for (const Principal principal : node.replica.execution().blocked().list())
    principals.push_back(std::to_string(principal));
  page["principals"] = principals;
  return json_text(page);
}

}  // namespace lockstep
