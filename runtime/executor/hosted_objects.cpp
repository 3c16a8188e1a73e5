// SPDX-License-Identifier: Apache-2.0
#include "runtime/executor/hosted_objects.hpp"

#include <fmt/format.h>
#include <malloc.h>

#include <algorithm>
#include <bit>
#include <chrono>
#include <cstdlib>
#include <utility>
#include <vector>

#include "actors/src/trap_landing.hpp"
#include "base/log.hpp"
#include "base/text.hpp"
#include "runtime/executor/actor_host.hpp"
#include "runtime/executor/compactor.hpp"
#include "runtime/executor/evidence_recorder.hpp"
#include "runtime/executor/executor.hpp"
#include "runtime/memory/temporary_data_limit.hpp"

namespace lockstep {
namespace {

std::string hosted_name(const ActorType& type, const Address& actor, const detail::HostedField& field) {
  return fmt::format("{}/{}.{}", type.name, detail::PrintedKey(actor).view(), field.name);
}

std::string rebuilt_name(const Application& application, const detail::Rebuild& rebuild) {
  const ActorType& type = *application.actor(rebuild.actor.type);
  const std::uint64_t offset = rebuild.live.offset - sizeof(ArenaHeader) - sizeof(ActorHeader);
  const auto field = std::ranges::find(type.hosted, offset, &detail::HostedField::offset);
  return hosted_name(type, rebuild.actor, field == type.hosted.end() ? detail::HostedField{"?"} : *field);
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
    const detail::ChangeLog& log = field.log_in(actor.root());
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
  const std::uint64_t old_saved_bytes = field.log_in(actor.root()).saved_bytes;
  const std::uint64_t shard_limit_bytes = arena_.owner().limit_bytes;
  if (selection == Selection::changed) arena_.owner().limit_bytes = UINT64_MAX;
  const TrapKind trap = replace_saved_form(actor, field);
  arena_.owner().limit_bytes = shard_limit_bytes;
  if (host_.recorder() != nullptr) {
    host_.recorder()->end_save(actor.address(), arena_, trap, selection == Selection::due);
  } else if (trap == TrapKind::none) {
    arena_.commit();
  } else {
    arena_.undo();
  }
  arena_.undo_log().shrink_if_above(kept_undo_bytes);
  static_cast<void>(arena_.take_spare_bytes());

  ActorTypeMetrics& metrics = host_.metrics().of(type);
  if (trap == TrapKind::none) {
    metrics.saves_total.add();
    const std::uint64_t saved_bytes = field.log_in(actor.root()).saved_bytes;
    metrics.doubling_bytes.set(std::max(metrics.doubling_bytes.value(), 2 * saved_bytes));
    shrunk_bytes_ = std::max(shrunk_bytes_ + old_saved_bytes, saved_bytes) - saved_bytes;
    metrics.update(actor, before, arena_.header());
    check_room(actor, field, before);
    return {};
  }
  // The log is in the head of an open arena, which needs no write barrier.
  if (selection == Selection::due) field.log_in(actor.root()).failed_saves += 1;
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
    InvocationObserver* const observer = host_.invocation_observer();
    if (observer != nullptr) observer->prepare_stack();
    host_.environment().reset();
    log.saved_bytes = field.type->save(object, place);
    arena_.finish_handler();
    if (detail::pending_trap() != TrapKind::none) return;
    if (observer != nullptr) observer->prepare_stack();
    host_.environment().reset();
    detail::LiveObjects::reload(*field.type, place);
  };
  return host_.traps().guard([&] { static_cast<void>(run_with_landing(save_and_reload)); });
}

/// Keeps room for the next save. A saved form that grows or shrinks leaves free blocks of sizes that it no longer uses.
void HostedObjects::check_room(const Actor& actor, const detail::HostedField& field, const ArenaHeader& before) {
  const ArenaHeader& arena = arena_.header();
  const std::uint64_t saved_bytes = field.log_in(actor.root()).saved_bytes;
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

// Rebuilds.

void HostedObjects::rebuild_changed() {
  const std::vector<Address> actors = host_.unsaved_actors();
  if (!actors.empty())
    log(LogLevel::info, "executor", "rebuilding hosted objects; actors with unsaved changes: {}", actors.size());
  for (const Address& address : actors) {
    host_.environment().enter_thread();
    const Actor& actor = *host_.find(address);
    for (const detail::HostedField& field : actor.type->hosted) {
      if (field.log_in(actor.root()).count == 0) continue;
      // Only a failed constructor traps, and after_rebuild() has noted that.
      static_cast<void>(host_.traps().guard([&] {
        const QueryStep step(*actor.arena);
        static_cast<void>(detail::LiveObjects::current(*field.type, actor.root() + field.offset));
      }));
      detail::clear_trap();
      actor.arena->undo();
    }
  }
}

void HostedObjects::run_break() {
  for (const Address& actor : host_.unsaved_actors())
    static_cast<void>(host_.save_objects(actor, executor_->batch().index));
  accepts_differences_ = false;
}

void HostedObjects::before_rebuild(const detail::Rebuild& rebuild) {
  if (InvocationMonitor* const monitor = InvocationMonitor::of_this_thread()) monitor->pause();
  TemporaryDataLimit::suspend();
  if (InvocationObserver* const observer = host_.invocation_observer()) observer->before_rebuild(rebuild);
}

void HostedObjects::after_rebuild(const detail::Rebuild& rebuild) {
  count_rebuild(rebuild);
  if (rebuild.difference) note_difference(rebuild);
  if (InvocationObserver* const observer = host_.invocation_observer()) observer->after_rebuild(rebuild);
  TemporaryDataLimit::resume();
  if (InvocationMonitor* const monitor = InvocationMonitor::of_this_thread()) monitor->resume();
}

void HostedObjects::count_rebuild(const detail::Rebuild& rebuild) {
  const Application& application = *executor_->options().application;
  ActorTypeMetrics& metrics = host_.metrics().of(*application.actor(rebuild.actor.type));
  if (rebuild.cause == detail::Rebuild::Cause::load) return metrics.loads_total.add();
  metrics.rebuilds_total.add();
  if (!is_serving_ || !std::has_single_bit(metrics.rebuilds_total.value())) return;
  const std::uint32_t message_type = rebuild.live.last_message_type;
  const std::string handler =
      message_type == 0 ? "a handler" : fmt::format("the handler of {}", application.message_name(message_type));
  log(LogLevel::warning, "executor",
      "rebuilt the hosted object {} from its last save and {} changes, because a refusal, a trap or an exception undid "
      "a change by {} (rebuild {} of this actor type); check a request before you call apply()",
      rebuilt_name(application, rebuild), rebuild.changes, handler, metrics.rebuilds_total.value());
}

void HostedObjects::note_difference(const detail::Rebuild& rebuild) {
  if (accepts_differences_ || difference() != nullptr) return;
  const detail::Rebuild::Difference& found = *rebuild.difference;
  difference_ = {executor_->batch().index, found.seq,
                 fmt::format("the rebuild of the hosted object {} differs from the original run: {}",
                             rebuilt_name(*executor_->options().application, rebuild), found.text())};
  blank_controls(difference_.text);
  host_.monitor().note_wrong_object();
  if (is_serving_) {
    executor_->options().gate->close();
    executor_->halt();
  }
  has_difference_.store(true, std::memory_order_release);  // Pairs with difference().
}

// Memory. A node measures its whole process, so its limit includes the objects, whatever allocator they use.

void HostedObjects::count_object(int change) {
  host_.metrics().hosted_objects.add(static_cast<std::uint64_t>(change));
  if (change < 0) has_freed_ = true;
}

void HostedObjects::release_memory(std::int64_t now_ns) {
  constexpr std::uint64_t min_shrunk_bytes = 1U << 20U;
  constexpr std::size_t trimming_block_bytes = 64U << 10U;
  constexpr int rest_per_work = 100;
  constexpr std::int64_t min_rest_ns = 1'000'000'000;
  if ((!has_freed_ && shrunk_bytes_ < min_shrunk_bytes) || now_ns < next_release_ns_) return;
  has_freed_ = false;
  shrunk_bytes_ = 0;
  const auto began = std::chrono::steady_clock::now();
  ::malloc_trim(0);
  // That call skips the end of a thread's heap. glibc trims it when the thread frees a large block.
  void* volatile block = std::malloc(trimming_block_bytes);
  std::free(block);
  const std::chrono::nanoseconds rest = rest_per_work * (std::chrono::steady_clock::now() - began);
  next_release_ns_ = now_ns + std::clamp<std::int64_t>(rest.count(), min_rest_ns, 10 * min_rest_ns);
}

}  // namespace lockstep
