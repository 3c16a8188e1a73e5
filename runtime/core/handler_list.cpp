// SPDX-License-Identifier: Apache-2.0
#include "runtime/core/handler_list.hpp"

#include <utility>

namespace lockstep {

const char* handler_kind_name(HandlerKind kind) {
  constexpr const char* names[] = {"message", "query", "outcome"};
  return names[std::to_underlying(kind)];
}

HandlerList::HandlerList(const Application& application) {
  for (const ActorType& type : application.actors()) {
    for (const Handler& handler : type.handlers)
      add({&type, handler.message_type, handler.message_name,
           handler.is_query() ? HandlerKind::query : HandlerKind::message});
    for (const CallType& call : type.calls) add({&type, call.request_type, call.request_name, HandlerKind::outcome});
    if (type.upgraded_from != 0) add({&type, upgrade_message_type, upgrade_message_name, HandlerKind::message});
  }
}

void HandlerList::add(const ListedHandler& handler) {
  const std::tuple key(handler.type->id, handler.message_type, handler.kind == HandlerKind::outcome);
  positions_[key] = all_.size();
  all_.push_back(handler);
}

std::optional<std::size_t> HandlerList::find(std::uint32_t actor_type, std::uint32_t message_type,
                                             bool is_outcome) const {
  const auto found = positions_.find({actor_type, message_type, is_outcome});
  if (found == positions_.end()) return std::nullopt;
  return found->second;
}

}  // namespace lockstep
