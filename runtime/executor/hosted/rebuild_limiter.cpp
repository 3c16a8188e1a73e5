// SPDX-License-Identifier: Apache-2.0
#include "runtime/executor/hosted/rebuild_limiter.hpp"

#include <algorithm>

#include "base/log.hpp"
#include "runtime/executor/executor.hpp"

namespace lockstep {
namespace {

/// Returns true if the sender learns of a trap, or if the message is retried.
bool may_reject(const Delivery& delivery) {
  return notifies_sender(delivery) || (delivery.is_timer() && !delivery.is_outcome());
}

}  // namespace

void RebuildLimiter::charge_client(const detail::LiveObject& live) const {
  Bans* const bans = executor_.options().monitor.bans;
  const std::int64_t cost_ns = std::max(live.estimated_ns, live.measured_ns);
  if (bans == nullptr || cost_ns < min_charged_ns) return;

  const Delivery& delivery = executor_.host().delivery();
  if (!bans->add_rebuild({delivery.target.type, delivery.message_type}, delivery.principal, cost_ns, delivery.stamp_ns))
    return;

  // A relay speaks for all clients of all other groups.
  const std::optional<Skip::Request> request = executor_.find_request(delivery);
  const bool has_client = request && request->actor_type != detail::link_type;
  if (!has_client && !notifies_sender(delivery)) return;
  const Address& actor = delivery.target;
  const HandlerBan handler{actor.type, delivery.message_type, actor.key, actor.key, kind_of(delivery)};
  const Bans::Target target = has_client ? Bans::Target(*request) : handler;
  if (!bans->ban(target, Bans::Cause::rebuilds, executor_.host().invocation().id, delivery.stamp_ns + cost_ns)) return;

  log(LogLevel::error, "executor",
      "{} from principal {} keeps causing rebuilds of a hosted object, and is banned for a while; check the request "
      "before apply(), or give the class an undo()",
      executor_.options().application->message_name(delivery.message_type), delivery.principal);
}

void RebuildLimiter::charge_batch(const Arena& arena, const detail::LiveObject& live) {
  if (live.estimated_ns < min_charged_ns || !may_reject(executor_.host().delivery())) return;

  forget_earlier_batch();
  Cost& cost = costs_[key_of(arena)];
  cost.rebuilds += 1;
  cost.estimated_ns += live.estimated_ns;
  arena.live_objects()->check_uses(true);
}

void RebuildLimiter::check_use(const Arena& arena) {
  forget_earlier_batch();
  if (costs_.empty()) return arena.live_objects()->check_uses(false);

  const auto found = costs_.find(key_of(arena));
  if (found == costs_.end() || !may_reject(executor_.host().delivery())) return;
  if (found->second.rebuilds > Bans::free_rebuilds && found->second.estimated_ns > Bans::free_rebuild_ns)
    detail::trap(TrapKind::skipped, "this type of request has just caused several rebuilds of a hosted object");
}

RebuildLimiter::Key RebuildLimiter::key_of(const Arena& arena) const {
  const Delivery& delivery = executor_.host().delivery();
  return {address_of_actor(arena), {delivery.target.type, delivery.message_type, delivery.principal}};
}

void RebuildLimiter::forget_earlier_batch() {
  if (batch_ != executor_.batch().index) costs_.clear();
  batch_ = executor_.batch().index;
}

}  // namespace lockstep
