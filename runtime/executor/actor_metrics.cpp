// SPDX-License-Identifier: Apache-2.0
#include "runtime/executor/actor_metrics.hpp"

#include <algorithm>

#include "base/log.hpp"

namespace lockstep {
namespace {

/// The first warning is early because a container that doubles can exhaust an arena that is half full.
constexpr std::uint64_t warning_percents[] = {50, 80, 95};

std::uint64_t percent_of_arena(const Actor& actor, std::uint64_t bytes) {
  return std::min<std::uint64_t>(bytes * 100 / actor.type->arena_bytes, 100);
}

}  // namespace

std::uint64_t ActorTypeMetrics::fullest_percent() const {
  std::uint64_t percent = 100;
  while (percent != 0 && by_percent[percent].value() == 0) --percent;
  return percent;
}

void ActorMetrics::start_serving() {
  for (ActorTypeMetrics& type : by_type_) {
    type.messages_total.set(0);
    type.traps_total.set(0);
    type.warned_percent = 0;
  }
}

/// Adds an actor to the totals. The counters wrap, so a `times` of UINT64_MAX subtracts the actor.
void ActorMetrics::count(const Actor& actor, std::uint64_t times) {
  ActorTypeMetrics& type = of(*actor.type);
  const ArenaUse use(actor);
  type.actors.add(times);
  type.used_bytes.add(times * use.used_bytes);
  type.live_bytes.add(times * use.live_bytes);
  type.by_percent[percent_of_arena(actor, use.used_bytes)].add(times);
}

void ActorMetrics::resize(const Actor& actor, const ArenaUse& before) {
  ActorTypeMetrics& type = of(*actor.type);
  const ArenaUse after(actor);
  type.live_bytes.add(after.live_bytes - before.live_bytes);
  if (after.used_bytes == before.used_bytes) return;
  type.used_bytes.add(after.used_bytes - before.used_bytes);
  const std::uint64_t percent = percent_of_arena(actor, after.used_bytes);
  type.by_percent[percent].add();
  type.by_percent[percent_of_arena(actor, before.used_bytes)].add(UINT64_MAX);
  if (percent <= type.warned_percent) return;
  const auto is_crossed = [&](std::uint64_t level) { return type.warned_percent < level && level <= percent; };
  if (std::ranges::any_of(warning_percents, is_crossed))
    log(LogLevel::warning, "actor",
        "{}/{} has used {}% of its arena of {} bytes, and its handlers will trap when the arena is full; "
        "delete data, spread it over more actors or raise arena_bytes",
        actor.type->name, actor.address.key, percent, actor.type->arena_bytes);
  type.warned_percent = percent;
}

}  // namespace lockstep
