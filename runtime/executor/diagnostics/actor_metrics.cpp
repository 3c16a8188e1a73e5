// SPDX-License-Identifier: Apache-2.0
#include "runtime/executor/diagnostics/actor_metrics.hpp"

#include <algorithm>

#include "base/log.hpp"

namespace lockstep {
namespace {

constexpr std::uint64_t warning_percents[] = {50, 80, 95};

/// Estimates the size of the actor's largest container, which the arena does not record. A container that grew by
/// doubling has freed about as many bytes as it now holds, so the arena's freed bytes are normally a good estimate. A
/// container that was sized with reserve() has freed nothing. To cover that case, an arena with few blocks is assumed
/// to hold a single container.
std::uint64_t largest_container_bytes(const Actor& actor, const ArenaHeader& arena) {
  const std::uint64_t live_bytes = arena.allocated_bytes & -ActorTypeMetrics::live_bytes_step(arena);
  const std::uint64_t bytes = live_bytes - std::min<std::uint64_t>(live_bytes, actor.type->root_bytes);
  return ActorTypeMetrics::has_few_blocks(arena) ? bytes : std::min(bytes, arena.high_water_bytes - live_bytes);
}

/// Estimates how close an actor is to its memory limit, as a percentage of `arena_bytes`. The estimate includes the new
/// block that the actor's largest container would need in order to double.
std::uint64_t percent_of_arena(const Actor& actor, const ArenaHeader& arena) {
  const std::uint64_t bytes = arena.high_water_bytes + 2 * largest_container_bytes(actor, arena);
  if (bytes * 100 < actor.type->arena_bytes) return 0;  // Fast path: most actors use less than 1%.
  return std::min<std::uint64_t>(bytes * 100 / actor.type->arena_bytes, 100);
}

}  // namespace

std::uint64_t ActorTypeMetrics::fullest_percent() const {
  std::uint64_t percent = 100;
  while (percent != 0 && by_percent[percent].value() == 0) --percent;
  return percent;
}

/// A container that has doubled before has freed about as many bytes as it holds. One that was sized with reserve() is
/// assumed to stay that size.
void ActorTypeMetrics::note_doubling(const ArenaHeader& arena) {
  const auto bytes = 2 * std::min<std::uint64_t>(arena.allocated_bytes, arena.high_water_bytes - arena.allocated_bytes);
  if (bytes > doubling_bytes.value()) doubling_bytes.set(bytes);
}

ActorMetrics::ActorMetrics(const Application& application)
    : application_(application), types_(application.actors()), by_type_(types_.size()) {
  std::vector<const Application::Dispatch*> used;
  for (const ActorType& type : types_) {
    for (const Handler& handler : type.handlers) used.push_back(&application.dispatch(type.id, handler.message_type));
    for (const CallType& call : type.calls) used.push_back(&application.dispatch(type.id, call.request_type));
    if (type.upgraded_from != 0) used.push_back(&application.dispatch(type.id, upgrade_message_type));
  }
  if (used.empty()) return;
  const auto [first, last] = std::ranges::minmax(used);
  // Unused elements at both ends keep other threads' data out of the cache lines of the counters.
  constexpr std::size_t margin = 2;
  dispatch_storage_ = std::vector<DispatchMetrics>(static_cast<std::size_t>(last - first) + 1 + 2 * margin);
  first_dispatch_ = first;
  by_dispatch_ = &dispatch_storage_[margin];
}

void ActorMetrics::count_trap(const Application::Dispatch& dispatch, const Delivery& delivery) {
  const ActorType* const type = application_.actor(delivery.target.type);
  if (type == nullptr) return;
  of(*type).traps_total.add();
  if (dispatch.handles[delivery.is_outcome() ? 1 : 0] == nullptr) return of(*type).unhandled_total.add();
  count_invocation(dispatch, delivery.is_outcome());
}

void ActorMetrics::start_serving() {
  for (DispatchMetrics& each : dispatch_storage_) {
    for (Counter& counter : each.invocations_total) counter.set(0);
    each.refusals_total.set(0);
  }
  for (ActorTypeMetrics& type : by_type_) {
    type.unhandled_total.set(0);
    type.traps_total.set(0);
    type.compactions_total.set(0);
    type.saves_total.set(0);
    type.failed_saves_total.set(0);
    type.rebuilds_total.set(0);
    type.warned_percent = 0;
  }
}

std::uint64_t ActorMetrics::invocations(const ActorType& type, std::uint32_t message_type, bool is_outcome) {
  return of(application_.dispatch(type.id, message_type)).invocations_total[is_outcome ? 1 : 0].value();
}

std::uint64_t ActorMetrics::messages() {
  std::uint64_t total = 0;
  for (const ActorType& type : types_) total += messages(type);
  return total;
}

std::uint64_t ActorMetrics::messages(const ActorType& type) {
  std::uint64_t total = of(type).unhandled_total.value();
  for (const Handler& handler : type.handlers)
    if (!handler.is_query()) total += invocations(type, handler.message_type, /*is_outcome=*/false);
  for (const CallType& call : type.calls) total += invocations(type, call.request_type, /*is_outcome=*/true);
  return total;
}

std::uint64_t ActorMetrics::queries(const ActorType& type) {
  std::uint64_t total = 0;
  for (const Handler& handler : type.handlers)
    if (handler.is_query()) total += invocations(type, handler.message_type, /*is_outcome=*/false);
  return total;
}

/// Adds an actor and its memory use to the metrics of its type if `times` is 1. Subtracts them if `times` is
/// UINT64_MAX, which acts as -1 in unsigned arithmetic.
void ActorMetrics::count(const Actor& actor, std::uint64_t times) {
  ActorTypeMetrics& type = of(*actor.type);
  const ArenaHeader& arena = actor.arena->header();
  type.actors.add(times);
  if (times == 1) type.note_doubling(arena);
  type.used_bytes.add(times * arena.high_water_bytes);
  type.live_bytes.add(times * arena.allocated_bytes);
  type.by_percent[percent_of_arena(actor, arena)].add(times);
}

[[gnu::noinline]] void ActorTypeMetrics::update_fullness(const Actor& actor, const ArenaHeader& before) {
  const ArenaHeader& after = actor.arena->header();
  used_bytes.add(after.high_water_bytes - before.high_water_bytes);
  // An actor's estimated usage is at most three times its size, so most actors stay below 1%.
  if (300 * after.high_water_bytes < actor.type->arena_bytes) return;
  if (after.high_water_bytes - before.high_water_bytes > doubling_bytes.value() / 2) note_doubling(after);
  const std::uint64_t percent = percent_of_arena(actor, after);
  by_percent[percent].add();
  by_percent[percent_of_arena(actor, before)].add(UINT64_MAX);
  if (percent <= warned_percent) return;
  const auto is_crossed = [&](std::uint64_t level) { return warned_percent < level && level <= percent; };
  if (std::ranges::any_of(warning_percents, is_crossed))
    log(LogLevel::warning, "actor",
        "{}/{} has used {}% of its arena of {} bytes and may reach {}% when a container next doubles; "
        "its handlers will trap when the arena is full; "
        "delete data, spread it over more actors or raise arena_bytes",
        actor.type->name, detail::PrintedKey(actor.address()).view(),
        after.high_water_bytes * 100 / actor.type->arena_bytes, actor.type->arena_bytes, percent);
  warned_percent = percent;
}

}  // namespace lockstep
