// SPDX-License-Identifier: Apache-2.0
#include "runtime/executor/actor_store.hpp"

#include <new>
#include <utility>

#include "runtime/executor/maintenance/compactor.hpp"

namespace lockstep {

ActorStore::ActorStore(const Application& application, const Genesis& genesis, std::uint32_t index,
                       const Placement& placement, ActorStep& first, const InvocationMonitor& monitor,
                       std::unique_ptr<Compactor> compactor)
    : application_(application),
      shard_memory_bytes_(genesis.shard_memory_bytes),
      first_(first),
      monitor_(monitor),
      shards_(genesis, index, placement),
      compactor_(std::move(compactor)) {}

ActorStore::~ActorStore() = default;

Actor* ActorStore::find(const Address& address) {
  Shard& shard = shard_of(address);
  const std::uint32_t index = find_arena(shard, address);
  if (index == ShardMemory::none) return nullptr;

  Actor& actor = monitor_.is_running() ? bystander_ : first_.actor;
  shard.memory.attach(*actor.arena, index);
  actor.type = application_.actor(address.type);
  return actor.header().stopped == 0 ? &actor : nullptr;
}

[[gnu::noinline, gnu::cold]] std::uint32_t ActorStore::load_arena(Shard& shard, const Address& address) {
  loader_->load(address);
  return shard.memory.find(address);
}

[[gnu::noinline]] TrapKind ActorStore::create(const Delivery& delivery, Shard& shard,
                                              const Application::Dispatch& dispatch) {
  const ActorType& type = *dispatch.type;
  if (delivery.is_outcome() || has_failed_to_load()) return TrapKind::no_actor;
  if (!type.keys.contains(delivery.target)) return TrapKind::invalid_key;
  if (!dispatch.handler->creates) return TrapKind::no_actor;
  if (Arena::initial_bytes(type.first_block_bytes()) > type.arena_bytes) {
    detail::note_trap(TrapKind::arena_exhausted, "arena_bytes", type.arena_bytes);
    return TrapKind::arena_exhausted;
  }

  const std::uint32_t index = shard.memory.create(delivery.target, type.arena_bytes, type.first_block_bytes());
  if (index == ShardMemory::none) {
    detail::note_trap(TrapKind::shard_full, "shard_memory_bytes", shard_memory_bytes_);
    return TrapKind::shard_full;
  }
  return TrapKind::none;
}

[[gnu::noinline]] void ActorStore::add_created(const Actor& actor, const Address& address) {
  ::new (static_cast<void*>(&actor.header())) ActorHeader{.born = monitor_.current().id.batch};
  actor.header().set_address(address, actor.type->first_block_bytes());

  derived_.add_new(actor);
  metrics_.add(actor);
  ++count_;
}

void ActorStore::remove_if_new(const ActorStep& step, Shard& shard) {
  if (step.header().invocations != 0) return;
  LOCKSTEP_ASSERT(step.is_closed() && first_.is_closed(), "a shard must remove an arena only after all steps end");
  LOCKSTEP_ASSERT(step.arena.index() == shard.memory.arena_count() - 1, "new actors must be removed in reverse order");

  metrics_.remove(step.actor);
  derived_.remove_new(step.actor);
  shard.memory.remove(step.arena.index());
  --count_;
}

void ActorStore::add_restored(const Address& address) {
  const Actor& actor = *find(address);
  derived_.restore(actor);
  metrics_.add(actor);
  ++count_;
}

[[gnu::noinline]] void ActorStore::note_stop(const Actor& actor) {
  changes_.note(actor.address(), ChangeWatch::Change::event);
  changes_.note(actor.address(), ChangeWatch::Change::handler);
  metrics_.remove(actor);
  derived_.remove(actor);
  stopped_.push_back(actor.address());

  // A destructor runs inside the invocation, so that a crash in it can be skipped.
  if (!actor.type->hosted.empty()) shard_of(actor.address()).memory.live_objects().evict(actor.arena->index());
}

void ActorStore::remove_stopped() {
  if (stopped_.empty()) return;

  for (const Address& address : stopped_) {
    // The last arena of the shard fills the gap.
    Shard& shard = shard_of(address);
    if (loader_ != nullptr) loader_->load_arena(shard.number, shard.memory.arena_count() - 1);
    if (has_failed_to_load()) return;

    const std::uint32_t index = shard.memory.find(address);
    shard.memory.remove(index);
    derived_.upgrades().renumber(shard.number, shard.memory.arena_count(), index);
  }

  count_ -= stopped_.size();
  stopped_.clear();
}

void ActorStore::note_allocations(const Actor& actor, const ArenaHeader& before) {
  compactor_->note_commit(*actor.arena, before);
  metrics_.of(*actor.type).update(actor, before, actor.arena->header());
}

/// Attaches first_ to the actor, and returns the header of its arena.
ArenaHeader ActorStore::open_for_change(Shard& shard, std::uint32_t index) {
  LOCKSTEP_ASSERT(first_.is_closed(), "the executor must change an actor only between handlers");
  const ActorType& type = *application_.actor(shard.memory.short_owner_of(index).type);
  shard.memory.open(index, type.first_block_bytes());
  first_.attach(shard, index, type, type.first_block_bytes());
  return first_.arena.header();
}

[[gnu::cold]] void ActorStore::renew_streams(std::uint64_t batch) {
  const CurrentArena current(first_.arena);
  for (const ActorType& type : application_.actors())
    if (loader_ != nullptr && !type.streams.empty()) loader_->load_type(type.id);

  for (const std::uint32_t number : owned()) {
    const ShardMemory& memory = shard(number).memory;
    for (std::uint32_t index = 0; index < memory.arena_count(); ++index) {
      if (memory.is_stored(index)) continue;
      if (application_.actor(memory.short_owner_of(index).type)->streams.empty()) continue;

      change(shard(number), index, [&](const Actor& actor) {
        if (actor.header().born == batch) return;
        actor.header().born = batch;
        derived_.schedule_timers(actor);  // Their entries name the old `born`.
      });
    }
  }
}

}  // namespace lockstep
