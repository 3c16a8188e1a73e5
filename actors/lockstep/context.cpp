// SPDX-License-Identifier: Apache-2.0
#include "lockstep/context.hpp"

#include <algorithm>

#include "lockstep/detail/actor_type.hpp"

namespace lockstep {

TimerId Context::set_timer(Time deadline, Duration period, std::uint32_t message_type,
                           std::span<const std::byte> payload) {
  const auto handler = std::ranges::find(invocation_.type->handlers, message_type, &Handler::message_type);
  if (handler == invocation_.type->handlers.end() || handler->is_query())
    detail::trap(TrapKind::no_handler, "a timer's message must be in the actor's Receives or Accepts, and not a query");
  const std::int64_t deadline_ns = deadline.time_since_epoch().count();
  const TimerId id = ActorTimers(arena_, header_).set(deadline_ns, period.count(), message_type, payload);
  stage_.add_timer({deadline_ns, static_cast<std::uint64_t>(id)});
  return id;
}

}  // namespace lockstep
