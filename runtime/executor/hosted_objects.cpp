// SPDX-License-Identifier: Apache-2.0
#include "runtime/executor/hosted_objects.hpp"

#include <fmt/format.h>

#include <algorithm>
#include <bit>
#include <utility>

#include "actors/src/trap_landing.hpp"
#include "base/log.hpp"
#include "runtime/executor/actor_host.hpp"
#include "runtime/executor/evidence_recorder.hpp"

namespace lockstep {
namespace {

detail::ChangeLog& change_log_of(const Actor& actor, const detail::HostedField& field) {
  return field.type->log_in(actor.root() + field.offset);
}

std::string hosted_name(const ActorType& type, const Address& actor, const detail::HostedField& field) {
  return fmt::format("{}/{}.{}", type.name, detail::PrintedKey(actor).view(), field.name);
}

/// Describes the pending trap of a save, and clears it.
std::string take_save_failure() {
  const TrapError trap = std::exchange(detail::first_trap, {TrapKind::none});
  const bool is_full = trap.kind == TrapKind::arena_exhausted || trap.kind == TrapKind::shard_full;
  return fmt::format("{}{}{}; {}", trap_text(trap.kind), *trap.what == 0 ? "" : ": ", trap.what,
                     is_full ? "make the object smaller" : "fix its save() or its constructor");
}

}  // namespace

HostedObjects::HostedObjects(ActorHost& host) : host_(host) {
  for (const std::uint32_t number : host.owned()) host.shard(number).memory.live_objects().observe(this);
}

[[gnu::noinline]] Result<void> HostedObjects::save(const Actor& actor, Selection selection) {
  Result<void> result;
  if (actor.header().stopped != 0) return result;
  ShardMemory& memory = host_.shard_of(actor.address()).memory;
  const std::uint32_t index = actor.arena->index();
  InvocationObserver* const observer = host_.invocation_observer();
  for (const detail::HostedField& field : actor.type->hosted) {
    const detail::ChangeLog& log = change_log_of(actor, field);
    if (log.count == 0) continue;
    if (selection == Selection::due && !field.type->is_due(log, actor.type->arena_bytes)) continue;
    if (observer != nullptr) observer->before_save(actor, field);
    memory.open(index, actor.type->first_block_bytes());
    memory.attach(arena_, index);
    if (Result<void> saved = save_field(*actor.type, field, selection); !saved) result = std::move(saved);
    memory.attach(*actor.arena, index);
    if (observer != nullptr) observer->after_save(actor, field);
  }
  return result;
}

/// Saves one object of the actor to which `arena_` is attached.
Result<void> HostedObjects::save_field(const ActorType& type, const detail::HostedField& field, Selection selection) {
  constexpr std::size_t kept_undo_bytes = 1U << 20U;
  const Actor actor{&type, &arena_};
  const CurrentArena current(arena_);
  const ArenaHeader before = arena_.header();
  const std::uint64_t shard_limit_bytes = arena_.owner().limit_bytes;
  if (selection == Selection::changed) arena_.owner().limit_bytes = UINT64_MAX;
  const TrapKind trap = replace_saved_form(actor, field);
  arena_.owner().limit_bytes = shard_limit_bytes;
  if (trap == TrapKind::none) {
    arena_.commit();
  } else {
    arena_.undo();
  }
  arena_.undo_log().shrink_if_above(kept_undo_bytes);
  static_cast<void>(arena_.take_spare_bytes());
  if (host_.recorder() != nullptr) host_.recorder()->record_compaction(actor.address(), arena_.image().size());

  ActorTypeMetrics& metrics = host_.metrics().of(type);
  if (trap == TrapKind::none) {
    metrics.saves_total.add();
    metrics.update(actor, before, arena_.header());
    check_room(actor, field, before);
    return {};
  }
  // The log is in the head of an open arena, which needs no write barrier.
  if (selection == Selection::due) change_log_of(actor, field).failed_saves += 1;
  const std::string message = fmt::format("cannot save the hosted object {}: {}",
                                          hosted_name(type, actor.address(), field), take_save_failure());
  metrics.failed_saves_total.add();
  if (std::has_single_bit(metrics.failed_saves_total.value())) log(LogLevel::error, "executor", "{}", message);
  return fail(ErrorCode::incompatible, message);
}

/// Begins the step of a save, and runs the application's code.
TrapKind HostedObjects::replace_saved_form(const Actor& actor, const detail::HostedField& field) {
  static_cast<void>(arena_.begin_step(actor.type->first_block_bytes()));
  arena_.reserve_capacity(16 * std::uint64_t{actor.header().reserved_units});
  const auto save_and_reload = [&] {
    std::byte* const place = actor.root() + field.offset;
    const void* const object = detail::LiveObjects::current(*field.type, place).object;
    detail::ChangeLog& log = field.type->log_in(place);
    log.restart();
    host_.environment().reset();
    log.saved_bytes = field.type->save(object, place);
    arena_.finish_handler();
    if (detail::pending_trap() != TrapKind::none) return;
    host_.environment().reset();
    detail::LiveObjects::reload(*field.type, place);
  };
  return host_.traps().guard([&] { static_cast<void>(run_with_landing(save_and_reload)); });
}

/// Keeps room for the next save. A saved form that grows or shrinks leaves free blocks of sizes that it no longer uses.
void HostedObjects::check_room(const Actor& actor, const detail::HostedField& field, const ArenaHeader& before) {
  const ArenaHeader& arena = arena_.header();
  const std::uint64_t saved_bytes = change_log_of(actor, field).saved_bytes;
  const bool is_tight = arena.high_water_bytes > arena.capacity_bytes() / 4;
  // The next changes reuse the memory of those that were dropped.
  const std::uint64_t needed_bytes = std::max(arena.allocated_bytes, is_tight ? 0 : before.allocated_bytes);
  const bool is_copy_cheap = arena.allocated_bytes <= 2 * saved_bytes + Compactor::max_live_bytes;
  if (arena.high_water_bytes > 2 * needed_bytes + Arena::min_reclaimed_bytes && is_copy_cheap) {
    host_.compactor().request(actor.address());
  }

  const std::uint64_t limit_bytes = arena.capacity_bytes() / detail::HostedType::saved_forms_per_arena;
  if (saved_bytes <= limit_bytes / 2) return;
  large_saves_ += 1;
  if (!std::has_single_bit(large_saves_)) return;
  log(LogLevel::warning, "executor",
      "the saved form of {} has {} bytes, and the object accepts no change above {}; declare a larger arena_bytes in "
      "the actor",
      hosted_name(*actor.type, actor.address(), field), saved_bytes, limit_bytes);
}

void HostedObjects::before_rebuild(const detail::Rebuild& rebuild) {
  if (InvocationObserver* const observer = host_.invocation_observer()) observer->before_rebuild(rebuild);
}

void HostedObjects::after_rebuild(const detail::Rebuild& rebuild) {
  if (InvocationObserver* const observer = host_.invocation_observer()) observer->after_rebuild(rebuild);
}

}  // namespace lockstep
