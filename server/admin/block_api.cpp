// SPDX-License-Identifier: Apache-2.0
#include "server/admin/block_api.hpp"

#include <fmt/format.h>

#include <chrono>
#include <nlohmann/json.hpp>
#include <thread>
#include <vector>

#include "base/json_text.hpp"
#include "base/log.hpp"
#include "base/text.hpp"
#include "runtime/core/blocked_principals.hpp"
#include "runtime/core/genesis.hpp"

namespace lockstep {
namespace {

void append_and_await_order(const NodeView& node, RecordKind kind, const BlockOrder& order) {
  const auto payload = object_bytes(order);
  static_cast<void>(node.log.replicator().append_record({.kind = kind}, {payload.begin(), payload.end()}));
  if (node.env.config.is_simulated) return;
  // The HTTP server closes the connection after 2 s.
  const auto deadline = std::chrono::steady_clock::now() + std::chrono::seconds(1);
  while (!node.state.execution().blocked().find_receipt(kind, order) && std::chrono::steady_clock::now() < deadline)
    std::this_thread::sleep_for(std::chrono::milliseconds(2));
}

}  // namespace

std::string handle_block_request(const NodeView& node, const std::string& verb,
                                 std::map<std::string, std::string> parameters) {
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
  const BlockedPrincipals& blocked = node.state.execution().blocked();
  if (!blocked.find_receipt(kind, order)) {
    if (!node.log.member().leadership().sequencing.load(std::memory_order_relaxed))
      return reply("not_leader", node.not_leader_text());
    log(LogLevel::info, "admin", "an operator {}s principal {}", verb, principal);
    append_and_await_order(node, kind, order);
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
  if (node.state.fence()) {
    page["outcome"] = "incomplete";
    page["message"] = "this member is fenced and has no state; ask another member";
    return json_text(page);
  }
  std::vector<std::string> principals;  // JavaScript and jq would round the numbers.
  for (const Principal principal : node.state.execution().blocked().list())
    principals.push_back(std::to_string(principal));
  page["principals"] = principals;
  return json_text(page);
}

}  // namespace lockstep
