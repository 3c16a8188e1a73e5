// SPDX-License-Identifier: Apache-2.0
#include "lockstep/application.hpp"

#include <algorithm>
#include <bit>
#include <cstdio>
#include <cstdlib>

#include "lockstep/detail/digest.hpp"
#include "lockstep/detail/message_types.hpp"

namespace lockstep {

std::vector<std::string_view> ActorType::former_names() const {
  std::vector<std::string_view> names;
  detail::for_each_former_name(name, table().code(0).renames, [&](std::string_view each) { names.push_back(each); });
  return names;
}

void detail::add_listed_schemas(std::span<const ActorType> actors, std::vector<std::span<const std::byte>>& schemas) {
  const auto add = [&](BinarySchema schema) {
    const auto is_same = [&](std::span<const std::byte> known) { return known.data() == std::as_bytes(schema).data(); };
    if (!schema.empty() && std::ranges::none_of(schemas, is_same)) schemas.push_back(std::as_bytes(schema));
  };

  for (const ActorType& actor : actors) {
    for (const Handler& handler : actor.handlers) {
      add(handler.schema);
      for (const DeclaredReply& reply : handler.replies) add(reply.schema);
    }
    for (const CallType& call : actor.calls) {
      add(call.outcome.schema);
      add(call.answer_schema);
    }
    for (const StreamType& stream : actor.streams)
      for (const EventType& event : stream.events) add(event.schema);
  }
}

Application::Application(std::span<const ActorType> actors, std::span<const std::span<const std::byte>> schemas,
                         std::uint32_t release_number, std::vector<std::string> retired)
    : actors_(actors),
      manifest_(actors, schemas, release_number),
      schema_(manifest_.encode()),
      digest_(xxh3_64(schema_)),
      message_schemas_(schemas.begin(), schemas.end()),
      retired_actors_(std::move(retired)) {
  LOCKSTEP_ASSERT(release_number != 0, "a release number must be at least 1");
  for (const auto& bfbs : schemas) {
    if (const auto added = types_.add(bfbs); !added) {
      constexpr int usage_status = 2;
      std::fprintf(stderr, "lockstep: cannot use the schema of a message: %s\n", added.error().c_str());
      std::_Exit(usage_status);
    }
  }
  for (const auto& [name, id] : manifest_.actor_ids())
    if (actor(name_id(name)) == nullptr) aliases_.emplace_back(name_id(name), id);

  std::size_t handlers = 0;
  for (const ActorType& actor : actors)
    handlers += actor.handlers.size() + actor.calls.size() + (actor.upgraded_from != 0 ? 1 : 0);
  table_.resize(std::bit_ceil(4 * handlers + 2));
  mask_ = table_.size() - 1;
  for (const ActorType& actor : actors) {
    has_sends_ = has_sends_ || !actor.sends.empty() || !actor.calls.empty();
    has_transactions_ |= actor.starts_transaction;
    has_hosted_objects_ |= !actor.hosted.empty();
    const auto add_dispatch = [&](std::uint32_t message_type) -> Dispatch& {
      auto& added = const_cast<Dispatch&>(dispatch(actor.id, message_type));
      added.ids = ids_of(actor.id, message_type);
      added.type = &actor;
      added.type_index = static_cast<std::uint32_t>(&actor - actors.data());
      added.first_block_bytes = actor.first_block_bytes();
      return added;
    };
    for (const Handler& handler : actor.handlers) {
      Dispatch& added = add_dispatch(handler.message_type);
      has_transactions_ |= handler.is_transaction;
      has_global_queries_ |= handler.is_global;
      has_prefetch_hints_ |= handler.start_probes != nullptr;
      has_actor_hints_ |= handler.name_actors != nullptr && handler.is_transaction;
      if (const fbs::Object* const type = types_.find(handler.message_type))
        has_only_simple_messages_ &= type->is_simple;
      added.handler = &handler;
      added.handles[0] = handler.handle;
    }
    for (const CallType& call : actor.calls) {
      add_dispatch(call.request_type).handles[1] = call.outcome.handle;
      has_transactions_ |= call.outcome.is_transaction;
    }
    if (actor.upgraded_from != 0) {
      Dispatch& added = add_dispatch(upgrade_message_type);
      added.handler = &actor.upgraded;
      added.handles[0] = actor.upgraded.handle;
    }
  }
}

void detail::ReplyCheck::run(const EffectStage& stage, std::span<const DeclaredReply> declared) {
  const bool is_refusal = pending_trap() == TrapKind::refused;
  if (pending_trap() != TrapKind::none && !is_refusal) return;
  Effects effects{stage.staged()};
  while (effects != effects.end() && (*effects).kind != EffectKind::reply) ++effects;
  const bool has_sent = !stage.staged().empty() || stage.has_participant_sends();
  if (effects == effects.end() && has_sent) return;  // A later handler may reply.
  const std::uint32_t type = effects == effects.end() ? 0 : (*effects).message_type;
  for (const DeclaredReply& each : declared)
    if (each.message_type == type && each.is_refusal == is_refusal) return;
  first_trap = {
      TrapKind::misuse,
      type == 0 ? "the handler did not reply, but its ReplyTo does not list void"
      : is_refusal && stage.has_invoked()
          ? "the refusal is not listed in the handler's ReplyTo; also list those of the handlers that it invokes"
          : "the handler's reply or refusal is not listed in its ReplyTo"};
}

Application Application::as_release(std::uint32_t number, std::vector<std::string> retired) const {
  return {actors_, message_schemas_, number, std::move(retired)};
}

bool Application::verify_by_schema(const Handler& handler, std::span<const std::byte> payload) const {
  const fbs::Object* const type = types_.find(handler.message_type);
  return type == nullptr || type->is_simple ? handler.verify(payload) : fbs::verify_message(*type, payload);
}

const char* Application::message_name(std::uint32_t message_type) const {
  if (message_type == upgrade_message_type) return upgrade_message_name;
  for (const ActorType& actor : actors_) {
    for (const Handler& handler : actor.handlers) {
      if (handler.message_type == message_type) return handler.message_name;
    }
    // The executor runs a stream's may_read() check as a query, with the stream's id as the message type.
    if (actor.find_stream(message_type) != nullptr) return "may_read()";
  }
  return "an unknown message type";
}

}  // namespace lockstep
