// SPDX-License-Identifier: Apache-2.0
#include "server/admin/loss_api.hpp"

#include <fmt/format.h>

#include <algorithm>
#include <nlohmann/json.hpp>

#include "base/json_text.hpp"
#include "base/log.hpp"
#include "protocols/json/message_json.hpp"
#include "runtime/executor/diagnostics/lost_messages.hpp"
#include "server/admin/operator_record.hpp"

namespace lockstep {
namespace {

/// An upgrade may have removed a type since the loss. Its name is then unknown, and its hash takes the place.
NodeStatus::Loss describe_loss(const Application& application, const Loss& loss) {
  NodeStatus::Loss described{.actor_type = "other",
                             .message = "other",
                             .trap = "other",
                             .count = loss.count,
                             .first_invocation = loss.first.text(),
                             .latest_invocation = loss.latest.text()};
  if (loss.is_overflow()) return described;

  const ActorType* const actor = application.actor(loss.actor_type);
  const fbs::Object* const message = application.message_types().find(loss.message_type);
  described.actor_type = actor != nullptr ? actor->name : fmt::format("{:#010x}", loss.actor_type);
  described.message = message != nullptr ? message->name : fmt::format("{:#010x}", loss.message_type);
  described.trap = trap_name(loss.trap);
  return described;
}

bool is_part_of(const SkippedSend& send, const Loss& loss) {
  const bool is_in_range = loss.first <= send.invocation && send.invocation <= loss.latest;
  return is_in_range && loss.key() == std::tuple(send.receiver.type, send.message_type, TrapKind::skipped);
}

/// This process has delivered the message, so the application knows its types.
std::string describe_send(const Application& application, const SkippedSend& send) {
  constexpr std::size_t max_body_bytes = 4096;
  std::string body = fbs::message_to_json(*application.message_types().find(send.message_type), send.payload);
  if (body.size() > max_body_bytes) body = fmt::format("({} bytes)", send.payload.size());

  return fmt::format("{}/{} {}", application.actor(send.receiver.type)->name, detail::PrintedKey(send.receiver).view(),
                     body);
}

}  // namespace

std::vector<NodeStatus::Loss> describe_losses(const NodeView& node, bool has_details) {
  const Execution& execution = node.replica.execution();
  const std::vector<SkippedSend> sends = has_details ? execution.skipped_sends() : std::vector<SkippedSend>();

  std::vector<NodeStatus::Loss> described;
  for (const Loss& loss : execution.losses()) {
    described.push_back(describe_loss(node.env.application, loss));
    for (const SkippedSend& send : sends)
      if (is_part_of(send, loss)) described.back().skipped.push_back(describe_send(node.env.application, send));
  }
  return described;
}

std::string handle_dismiss_request(const NodeView& node, std::map<std::string, std::string> parameters,
                                   const OperatorName& caller) {
  const Execution& execution = node.replica.execution();
  const auto reply = [&](const char* outcome, const std::string& message) {
    return json_text({{"schema", "lockstep.cluster.dismiss/1"},
                      {"outcome", outcome},
                      {"message", message},
                      {"remaining", execution.lost_messages()}});
  };

  const auto seen = InvocationId::parse(parameters["invocation"]);
  if (!seen || parameters.size() != 1)
    return reply("rejected", fmt::format("invalid invocation '{}'; copy BATCH.SHARD.ORDINAL from `lockstep recover`",
                                         parameters["invocation"]));
  if (!node.accepts_records()) return reply("not_leader", node.not_leader_text());

  // Such an ID is a mistake, and would dismiss losses that nobody has seen.
  if (const std::uint64_t last_batch = node.member_status().last_index; seen->batch > last_batch)
    return reply("rejected", fmt::format("cannot dismiss the losses up to invocation {}: the journal ends at batch {}; "
                                         "copy the ID from `lockstep recover`",
                                         seen->text(), last_batch));

  // The record is appended even if this node lists no such loss. A member that has run lockstep 0.6.0 lacks the losses
  // of that time, which its peers may list.
  const auto is_dismissed = [&] {
    return std::ranges::all_of(execution.losses(), [&](const Loss& loss) { return loss.latest > *seen; });
  };
  const RecordReceipt receipt =
      append_operator_record(node, {caller, RecordKind::dismiss, object_bytes(*seen)}, is_dismissed);
  if (receipt == RecordReceipt::not_leader) return reply("not_leader", node.not_leader_text());

  log(LogLevel::info, "admin", "operator {} dismisses the losses up to invocation {}", caller.text(), seen->text());
  if (receipt == RecordReceipt::pending)
    return reply("incomplete", "the dismissal has not been committed and executed yet; run the command again");
  return reply("done", "");
}

}  // namespace lockstep
