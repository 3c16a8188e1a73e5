// SPDX-License-Identifier: Apache-2.0
#include "server/admin/compact_api.hpp"

#include <fmt/format.h>

#include <algorithm>
#include <nlohmann/json.hpp>

#include "base/json_text.hpp"
#include "base/log.hpp"
#include "base/text.hpp"
#include "replay/core/actor_names.hpp"
#include "runtime/core/genesis.hpp"
#include "runtime/executor/diagnostics/actor_metrics.hpp"
#include "server/admin/operator_record.hpp"

namespace lockstep {
namespace {

/// Fails if the copy of an actor may not fit, because a node that runs out of memory would do so again in its replay.
/// The copy may exceed the write limit, so that an operator can compact while writes are rejected.
Result<void> require_memory_for_copy(const NodeView& node, const Address& actor) {
  Execution& execution = node.replica.execution();
  const ActorType& type = *node.env.application.actor(actor.type);
  const ActorTypeMetrics& metrics = execution.host(execution.owner(actor)).metrics().of(type);
  const std::uint64_t bytes =
      std::min(metrics.live_bytes.value(), type.arena_bytes * (metrics.fullest_percent() + 1) / 100);
  const MemoryUse use = node.replica.memory().budget().use;
  if (use.used_bytes + bytes <= use.safe_bytes()) return {};
  return fail(ErrorCode::full, fmt::format("the copy may need {} MiB of memory, but the node uses {} of {} MiB; delete "
                                           "more data, or raise the members' memory limit",
                                           bytes >> 20U, use.used_bytes >> 20U, use.limit_bytes >> 20U));
}

}  // namespace

std::string handle_compact_request(const NodeView& node, std::map<std::string, std::string> parameters,
                                   const OperatorName& caller) {
  nlohmann::json page{{"schema", "lockstep.cluster.compact/1"}};
  const auto reply = [&](const char* outcome, const std::string& message = "") {
    page["outcome"] = outcome;
    page["message"] = message;
    return json_text(page);
  };

  const bool is_new = !parameters.contains("attempt");
  if (is_new)
    parameters["attempt"] = std::to_string(node.env.config.is_simulated ? node.executed_batch() : secure_random());
  const std::string name = parameters["actor"];
  const auto attempt = parse_decimal<std::uint64_t>(parameters["attempt"]);
  if (name.empty() || !attempt || parameters.size() != 2)
    return reply("rejected", "compact takes actor=TYPE/KEY, and optionally attempt=NUMBER");

  const auto path = parse_actor_path(node.env.application.manifest(), name);
  if (!path) return reply("rejected", path.error().message);
  if (!path->field.empty())
    return reply("rejected", fmt::format("cannot compact the field {}; name only its actor", name));
  page["attempt"] = parameters["attempt"];

  if (is_new) {
    if (!node.accepts_records()) return reply("not_leader", node.not_leader_text());
    if (const Result<void> fits = require_memory_for_copy(node, path->actor); !fits)
      return reply("rejected", fmt::format("cannot compact {}: {}", name, fits.error().message));
    if (append_operator_record(node, {caller, RecordKind::compact, object_bytes(*attempt), path->actor}) ==
        RecordReceipt::not_leader)
      return reply("not_leader", node.not_leader_text());
    log(LogLevel::info, "admin", "operator {} compacts {}", caller.text(), name);
    return reply("waiting");
  }

  Execution& execution = node.replica.execution();
  const auto receipt = execution.host(execution.owner(path->actor)).find_compaction(*attempt);
  if (!receipt) return reply("waiting");
  if (!receipt->failure.empty()) return reply("rejected", fmt::format("cannot compact {}: {}", name, receipt->failure));
  page["bytes_before"] = receipt->bytes_before;
  page["bytes_after"] = receipt->bytes_after;
  return reply("done");
}

}  // namespace lockstep
