// SPDX-License-Identifier: Apache-2.0
#include "runtime/executor/hosted/hosted_objects.hpp"

#include <fmt/format.h>
#include <malloc.h>

#include <algorithm>
#include <bit>
#include <chrono>
#include <cstdlib>
#include <ctime>
#include <optional>
#include <utility>
#include <vector>

#include "actors/src/state/hosted_saver.hpp"
#include "actors/src/trap_landing.hpp"
#include "base/log.hpp"
#include "base/text.hpp"
#include "runtime/executor/actor_host.hpp"
#include "runtime/executor/diagnostics/evidence_recorder.hpp"
#include "runtime/executor/executor.hpp"
#include "runtime/executor/hosted/aside_saver.hpp"
#include "runtime/executor/maintenance/compactor.hpp"
#include "runtime/memory/temporary_data_limit.hpp"

namespace lockstep {
namespace {

std::int64_t read_clock_ns(clockid_t clock) {
  timespec now{};
  ::clock_gettime(clock, &now);
  return now.tv_sec * 1'000'000'000 + now.tv_nsec;
}

std::string rebuilt_name(const Application& application, const detail::Rebuild& rebuild) {
  const ActorType& type = *application.actor(rebuild.actor.type);
  const auto field = std::ranges::find(type.hosted, rebuild.live.offset, &detail::HostedField::arena_offset);
  return hosted_name(type, rebuild.actor, field == type.hosted.end() ? detail::HostedField{"?"} : *field);
}

/// Returns the cause of a rebuild, and what to do about it.
std::pair<std::string, const char*> explain_rebuild(const Application& application, const detail::Rebuild& rebuild) {
  using enum detail::Rebuild::Cause;
  if (rebuild.cause == failed_undo) return {"its undo() trapped or left another checksum", "fix undo()"};
  if (rebuild.cause == failed_query) return {"a query that used it trapped or timed out", "fix the query"};
  if (rebuild.cause == interruption) return {"a handler or a save that used it trapped", "fix the cause of that trap"};

  const std::uint32_t message_type = rebuild.live.last_message_type;
  const std::string handler =
      message_type == 0 ? "a handler" : fmt::format("the handler of {}", application.message_name(message_type));
  return {"a refusal, a trap or an exception undid a change by " + handler,
          "check a request before you call apply(), or give the class an undo()"};
}

/// Describes the pending trap of a save, and clears it.
std::string take_save_failure() {
  const TrapError trap = std::exchange(detail::first_trap, {TrapKind::none});
  const bool is_full = trap.kind == TrapKind::arena_exhausted || trap.kind == TrapKind::shard_full;
  return fmt::format("{}{}{}; {}", trap_text(trap.kind), *trap.what == 0 ? "" : ": ", trap.what,
                     is_full ? "make the object smaller" : "fix its save() or its constructor");
}

}  // namespace

std::string differing_rebuild_text(const std::string& name, const std::string& difference) {
  std::string text =
      fmt::format("the rebuild of the hosted object {} differs from the original run: {}", name, difference);
  blank_controls(text);
  return text;
}

bool HostedObjects::selects_any(Selection selection, const ActorType& type, const std::byte* root) {
  return std::ranges::any_of(type.hosted,
                             [&](const detail::HostedField& field) { return selects(selection, field.log_in(root)); });
}

std::vector<Address> HostedObjects::actors_with(Selection selection) {
  const Application& application = host_.application();
  const ActorStore& store = host_.actors();
  if (!application.has_hosted_objects()) return {};
  for (const ActorType& type : application.actors())
    if (store.loader() != nullptr && !type.hosted.empty()) store.loader()->load_type(type.id);

  std::vector<Address> found;
  for (const std::uint32_t number : store.owned()) {
    const ShardMemory& memory = store.shard(number).memory;
    for (std::uint32_t index = 0; index < memory.arena_count(); ++index) {
      if (memory.is_stored(index)) continue;
      const std::byte* const root = memory.buffer_of(index).data() + sizeof(ArenaHeader) + sizeof(ActorHeader);
      if (selects_any(selection, *application.actor(memory.short_owner_of(index).type), root))
        found.push_back(memory.owner_of(index));
    }
  }

  std::ranges::sort(found);
  return found;
}

HostedObjects::HostedObjects(ActorHost& host) : host_(host) {
  for (const std::uint32_t number : host.actors().owned()) {
    detail::LiveObjects& objects = host.actors().shard(number).memory.live_objects();
    objects.observe(this);
    objects.count_invocations_with(host.monitor().steps());
  }
}

bool HostedObjects::selects(Selection selection, const detail::ChangeLog& log) {
  if (selection == Selection::used) return log.version != 0;
  return selection == Selection::with_history ? log.has_history() : log.count != 0;
}

bool HostedObjects::is_due(const Actor& actor, const detail::HostedField& field) {
  return field.type->is_due(field.log_in(actor.root()), actor.type->arena_bytes) ||
         actor.arena->live_objects()->is_save_requested(actor.arena->index(), field.arena_offset());
}

[[gnu::noinline]] Result<void> HostedObjects::save(const Actor& actor, Selection selection) {
  Result<void> result;
  if (actor.header().stopped != 0) return result;
  ShardMemory& memory = host_.actors().shard_of(actor.address()).memory;
  const std::uint32_t index = actor.arena->index();
  InvocationObserver* const observer = host_.invocation_observer();
  for (const detail::HostedField& field : actor.type->hosted) {
    if (!selects(selection, field.log_in(actor.root()))) continue;
    if (selection == Selection::due && !is_due(actor, field)) continue;
    if (observer != nullptr) observer->before_save(actor, field);
    memory.open(index, actor.type->first_block_bytes());
    memory.attach(arena_, index);
    if (Result<void> saved = save_field(*actor.type, field, selection); !saved) result = std::move(saved);
    memory.attach(*actor.arena, index);
    if (observer != nullptr) observer->after_save(actor, field);
  }
  return result;
}

void HostedObjects::save_all(std::uint64_t batch) {
  const std::int64_t began_ns = read_clock_ns(CLOCK_MONOTONIC);
  const std::vector<Address> actors = actors_with(Selection::changed);
  for (const Address& actor : actors) static_cast<void>(host_.save_objects(actor, batch));

  const std::int64_t duration_ns = read_clock_ns(CLOCK_MONOTONIC) - began_ns;
  note_stall(duration_ns);
  host_.actors().metrics().save_all_ms.set(static_cast<std::uint64_t>(duration_ns / 1'000'000));
  if (!actors.empty()) host_.actors().metrics().save_all_batch.set(batch);
}

void HostedObjects::note_stall(std::int64_t duration_ns) {
  Counter& longest_ms = host_.actors().metrics().longest_save_ms;
  longest_ms.set(std::max(longest_ms.value(), static_cast<std::uint64_t>(duration_ns / 1'000'000)));
}

/// Saves one object of the actor to which `arena_` is attached.
Result<void> HostedObjects::save_field(const ActorType& type, const detail::HostedField& field, Selection selection) {
  constexpr std::size_t kept_undo_bytes = 1U << 20U;
  const Actor actor{&type, &arena_};
  const CurrentArena current(arena_);
  const ArenaHeader before = arena_.header();
  const std::uint64_t old_saved_bytes = field.log_in(actor.root()).saved_bytes;
  const std::uint64_t shard_limit_bytes = arena_.owner().limit_bytes;
  if (selection != Selection::due) arena_.owner().limit_bytes = UINT64_MAX;
  const std::int64_t began_ns = is_measuring() ? read_clock_ns(CLOCK_MONOTONIC_COARSE) : 0;
  const TrapKind trap = replace_saved_form(actor, field, selection);
  if (is_measuring()) note_stall(read_clock_ns(CLOCK_MONOTONIC_COARSE) - began_ns);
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

  ActorTypeMetrics& metrics = host_.actors().metrics().of(type);
  detail::LiveObject& live = detail::LiveObjects::entry(*field.type, actor.root() + field.offset);
  if (trap == TrapKind::none) {
    live.origin.reset();
    metrics.saves_total.add();
    const std::uint64_t saved_bytes = field.log_in(actor.root()).saved_bytes;
    metrics.doubling_bytes.set(std::max(metrics.doubling_bytes.value(), 2 * saved_bytes));
    shrunk_bytes_ = std::max(shrunk_bytes_ + old_saved_bytes, saved_bytes) - saved_bytes;
    metrics.update(actor, before, arena_.header());
    check_room(actor, field, before);
    return {};
  }

  live.interrupt();
  // The log is in the head of an open arena, which needs no write barrier.
  detail::ChangeLog& changes = field.log_in(actor.root());
  if (selection == Selection::due && field.type->is_due(changes, type.arena_bytes)) {
    changes.failed_saves += 1;
  } else if (selection == Selection::due) {
    charge(arena_, live);  // The handler has requested the save, and a client can repeat that.
  }
  host_.traps().report_failed_save(actor.address(), host_.monitor().current().cause_seq);
  const std::string message = fmt::format("cannot save the hosted object {}: {}",
                                          hosted_name(type, actor.address(), field), take_save_failure());
  metrics.failed_saves_total.add();
  if (std::has_single_bit(metrics.failed_saves_total.value())) log(LogLevel::error, "executor", "{}", message);
  return fail(ErrorCode::incompatible, message);
}

/// Begins the step of a save, and runs the application's code.
TrapKind HostedObjects::replace_saved_form(const Actor& actor, const detail::HostedField& field, Selection selection) {
  // The cause of a break may be that the save is not exact.
  const bool is_exact = field.type->save_mode == SaveMode::exact && selection != Selection::with_history;
  static_cast<void>(arena_.begin_step(actor.type->first_block_bytes()));
  arena_.reserve_capacity(16 * std::uint64_t{actor.header().reserved_units});
  std::optional<detail::HostedSaver> saver;
  const auto save_and_reload = [&] {
    std::byte* const place = actor.root() + field.offset;
    detail::LiveObject& live = detail::LiveObjects::current(*field.type, place);
    detail::ChangeLog& log = field.type->log_in(place);
    saver.emplace(*field.type, log.saved_bytes);
    log.restart();

    InvocationObserver* const observer = host_.invocation_observer();
    if (observer != nullptr) observer->prepare_stack();
    host_.environment().reset();
    log.saved_bytes = saver->save(live.object, place);
    saver.reset();
    if (is_exact) log.checksum = field.type->exact_checksum(live.object);
    arena_.finish_handler();
    if (detail::pending_trap() != TrapKind::none) return;

    if (is_exact) {
      live.version = log.version;
      return;
    }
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
    host_.actors().compactor().request(actor.address());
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

// Failures.

[[gnu::noinline]] void HostedObjects::roll_back(const Actor& actor, TrapKind trap) {
  if (actor.is_new()) return;  // The rollback frees its objects.

  const CurrentArena current(*actor.arena);
  actor.arena->live_objects()->for_each_used(actor.arena->index(), [&](detail::LiveObject& live) {
    const detail::ChangeLog& log = live.type.log_in(&actor.arena->image()[live.offset]);
    // An exception may have passed through a const function. A class with undo() must survive that.
    if (trap != TrapKind::refused && live.type.undo == nullptr && live.version == log.version) live.interrupt();
    if (trap != TrapKind::refused) detail::LiveObject::any_was_interrupted.store(true, std::memory_order_relaxed);
    live.undo_to(log.version);

    const bool is_charged = failed_change_step_ == host_.monitor().steps().load(std::memory_order_relaxed);
    live.estimated_ns = log.rebuild_ns();  // assign() has hidden the size.
    if (live.version != log.version && !is_charged) charge(*actor.arena, live);
  });
}

void HostedObjects::discard(const Arena& arena) {
  arena.live_objects()->for_each_used(arena.index(), [](detail::LiveObject& live) {
    live.interrupt();
    live.discard();
  });
}

[[gnu::noinline]] void HostedObjects::fail_read(const Arena& arena) {
  if (arena.live_objects() == nullptr) return;
  arena.live_objects()->for_each_used(arena.index(), [this](detail::LiveObject& live) {
    if (live.handled_in == live.used_in) return;  // Its actor has joined the transaction after the read.
    live.interrupt();
    if (is_serving_) limiter_->charge_client(live);
  });
}

[[gnu::noinline]] void HostedObjects::fail_query(const Arena& arena, const Delivery& query, const Handler& handler,
                                                 TrapKind trap) {
  const auto interrupt = [&](detail::LiveObject& live) {
    if (live.version == detail::LiveObject::no_version) return;
    live.interrupt();
    live.cause = detail::Rebuild::Cause::failed_query;
    const std::int64_t cost_ns = std::max(live.estimated_ns, live.measured_ns);
    host_.monitor().charge_query(query, handler, {.duration_ns = cost_ns, .leaked_bytes = live.leaked_bytes});
  };

  // After a crash, the monitor may have tested the heap in a further invocation.
  const std::uint64_t invocations = trap == TrapKind::query_crashed ? 2 : 1;
  if (arena.live_objects() != nullptr) arena.live_objects()->for_each_used(arena.index(), interrupt, invocations);
}

/// The handler may catch the exception, so there need not be a rollback.
void HostedObjects::after_failed_change(detail::LiveObject& live) {
  failed_change_step_ = host_.monitor().steps().load(std::memory_order_relaxed);
  detail::LiveObject::any_was_interrupted.store(true, std::memory_order_relaxed);
  charge(Arena::current_unchecked(), live);
}

void HostedObjects::charge(const Arena& arena, detail::LiveObject& live) {
  if (live.handled_in == live.used_in) limiter_->charge_batch(arena, live);
  if (is_serving_) limiter_->charge_client(live);
}

void HostedObjects::before_use() {
  const bool is_save = &Arena::current() == &arena_;
  if (!is_save && host_.monitor().is_running()) limiter_->check_use(Arena::current());
}

// Rebuilds.

void HostedObjects::rebuild_all(Selection selection) {
  const std::vector<Address> actors = actors_with(selection);
  if (!actors.empty())
    log(LogLevel::info, "executor", "rebuilding the hosted objects of {}", pluralize(actors.size(), "actor"));
  for (const Address& address : actors) {
    const Actor& actor = *host_.actors().find(address);
    for (const detail::HostedField& field : actor.type->hosted) {
      if (!selects(selection, field.log_in(actor.root()))) continue;
      if (const auto found = try_rebuild(actor, field))
        note_difference(hosted_name(*actor.type, address, field), *found);
    }
  }
}

std::optional<detail::Rebuild::Difference> HostedObjects::try_rebuild(const Actor& actor,
                                                                      const detail::HostedField& field,
                                                                      std::unique_ptr<detail::SideSave> origin) {
  std::optional<detail::Rebuild::Difference> found;
  enter(actor.address());
  tried_ = &found;
  // Only a failed constructor traps, and that is a difference.
  static_cast<void>(host_.traps().guard([&] {
    const QueryStep step(*actor.arena);
    const std::byte* const place = actor.root() + field.offset;
    if (origin != nullptr) detail::LiveObjects::entry(*field.type, place).restart_from(std::move(origin));
    static_cast<void>(detail::LiveObjects::current(*field.type, place));
  }));
  tried_ = nullptr;
  host_.monitor().leave();

  detail::clear_trap();
  actor.arena->undo();
  return found;
}

void HostedObjects::enter(const Address& actor) {
  host_.prepare_thread();
  host_.monitor().enter({.key = actor.key, .actor_type = actor.type, .kind = InvocationKind::save});
}

void HostedObjects::free_all() {
  for (const Address& actor : actors_with(Selection::used)) {
    ShardMemory& memory = host_.actors().shard_of(actor).memory;
    enter(actor);
    memory.live_objects().evict(memory.find(actor));
    host_.monitor().leave();
  }
}

void HostedObjects::run_break() {
  for (const Address& actor : actors_with(Selection::with_history))
    static_cast<void>(host_.save_objects(actor, executor_->batch().index, Selection::with_history));
  accepts_differences_ = false;
}

void HostedObjects::before_rebuild(const detail::Rebuild& rebuild) {
  if (InvocationMonitor* const monitor = InvocationMonitor::of_this_thread()) monitor->pause();
  TemporaryDataLimit::suspend();
  if (InvocationObserver* const observer = host_.invocation_observer()) observer->before_rebuild(rebuild);
  if (is_measuring()) begin_measuring(rebuild);
}

void HostedObjects::after_rebuild(const detail::Rebuild& rebuild) {
  if (is_measuring()) end_measuring(rebuild);
  count_rebuild(rebuild);
  if (tried_ != nullptr) {
    *tried_ = rebuild.difference;
  } else if (rebuild.difference) {
    note_difference(rebuilt_name(host_.application(), rebuild), *rebuild.difference);
  }
  if (InvocationObserver* const observer = host_.invocation_observer()) observer->after_rebuild(rebuild);
  TemporaryDataLimit::resume();
  if (InvocationMonitor* const monitor = InvocationMonitor::of_this_thread()) monitor->resume();
}

/// The checks of a tool would report the system calls.
bool HostedObjects::is_measuring() const {
  return host_.invocation_observer() == nullptr;
}

void HostedObjects::begin_measuring(const detail::Rebuild& rebuild) {
  heap_before_rebuild_ =
      rebuild.cause == detail::Rebuild::Cause::failed_query ? std::optional(allocated_heap_bytes()) : std::nullopt;
  cpu_before_rebuild_ns_ = read_clock_ns(CLOCK_THREAD_CPUTIME_ID);
}

void HostedObjects::end_measuring(const detail::Rebuild& rebuild) {
  rebuild.live.measured_ns = read_clock_ns(CLOCK_THREAD_CPUTIME_ID) - cpu_before_rebuild_ns_;
  if (heap_before_rebuild_) rebuild.live.leaked_bytes = allocated_heap_bytes() - *heap_before_rebuild_;
  // Until this process has saved the object, its load is the best estimate.
  if (rebuild.cause == detail::Rebuild::Cause::load) note_stall(rebuild.live.measured_ns);
}

void HostedObjects::count_rebuild(const detail::Rebuild& rebuild) {
  const Application& application = *executor_->options().application;
  ActorTypeMetrics& metrics = host_.actors().metrics().of(*application.actor(rebuild.actor.type));
  if (rebuild.cause == detail::Rebuild::Cause::load) return metrics.loads_total.add();
  metrics.rebuilds_total.add();
  if (!is_serving_ || !std::has_single_bit(metrics.rebuilds_total.value())) return;
  const auto [cause, advice] = explain_rebuild(application, rebuild);
  log(LogLevel::warning, "executor",
      "rebuilt the hosted object {} from its last save and {} changes, because {} (rebuild {} of this actor type); {}",
      rebuilt_name(application, rebuild), rebuild.changes, cause, metrics.rebuilds_total.value(), advice);
}

void HostedObjects::note_difference(const std::string& name, const detail::Rebuild::Difference& found) {
  if (accepts_differences_ || difference() != nullptr) return;
  difference_ = {executor_->batch().index, found.seq, differing_rebuild_text(name, found.text())};
  host_.monitor().note_wrong_object();
  if (is_serving_) {
    executor_->options().gate->close();
    executor_->halt();
  }
  has_difference_.store(true, std::memory_order_release);  // Pairs with difference().
}

// Memory. A node measures its whole process, so its limit includes the objects, whatever allocator they use.

void HostedObjects::count_object(int change) {
  host_.actors().metrics().hosted_objects.add(static_cast<std::uint64_t>(change));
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
