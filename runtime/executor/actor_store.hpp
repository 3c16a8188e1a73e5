// SPDX-License-Identifier: Apache-2.0
#pragma once

/// Holds the actors of one executor, in their shards. It creates, finds and removes them, and keeps all that is derived
/// from them up to date: indexes, metrics and the candidates for compaction. It runs no handler. Executor thread only.

#include <cstdint>
#include <memory>
#include <span>
#include <vector>

#include "lockstep/application.hpp"
#include "lockstep/detail/assert.hpp"
#include "lockstep/detail/delivery.hpp"
#include "runtime/core/genesis.hpp"
#include "runtime/core/placement.hpp"
#include "runtime/crash/invocation_monitor.hpp"
#include "runtime/executor/diagnostics/actor_metrics.hpp"
#include "runtime/executor/handlers/actor_step.hpp"
#include "runtime/executor/indexes/change_watch.hpp"
#include "runtime/executor/indexes/derived_state.hpp"
#include "runtime/executor/shard.hpp"
#include "runtime/executor/snapshots/actor_loader.hpp"

namespace lockstep {

class Compactor;

class ActorStore {
 public:
  /// Creates the shards that `placement` assigns to executor `index`. Between handlers, the store uses the handle of
  /// `first`, which is the step of a delivered message. The referenced objects must outlive the store.
  ActorStore(const Application& application, const Genesis& genesis, std::uint32_t index, const Placement& placement,
             ActorStep& first, const InvocationMonitor& monitor, std::unique_ptr<Compactor> compactor);
  ~ActorStore();

  // Shards.

  /// Returns shard `number`, which must belong to this executor.
  [[nodiscard]] Shard& shard(std::uint32_t number) const { return shards_[number]; }
  [[nodiscard]] Shard& shard_of(const ShortAddress& address) const { return shards_.of(address); }
  [[nodiscard]] const ShardSet& shards() const { return shards_; }
  [[nodiscard]] bool owns(std::uint32_t number) const { return shards_.owns(number); }
  /// Returns the ids of this executor's shards in ascending order.
  [[nodiscard]] std::span<const std::uint32_t> owned() const { return shards_.owned(); }

  // Finding actors.

  [[nodiscard]] std::uint64_t count() const { return count_; }
  /// Returns an actor of this executor, or null if it does not exist or has stopped. The result is valid until the next
  /// call to this object or to its host. A debugger may call this while a handler runs.
  [[nodiscard]] Actor* find(const Address& address);
  /// Returns the handle that find() attaches between handlers.
  [[nodiscard]] Arena& arena() const { return first_.arena; }
  /// Returns the number of an actor's arena, or ShardMemory::none. Loads the actor if it is stored.
  [[nodiscard, gnu::always_inline]] std::uint32_t find_arena(Shard& shard, const Address& address) {
    const std::uint32_t index = shard.memory.find(address);
    if (index == ShardMemory::none && loader_ != nullptr) [[unlikely]]
      return load_arena(shard, address);
    return index;
  }

  // The life cycle of an actor.

  /// Appends the arena of a new actor to its shard, or returns the reason why not. Call add_created() next.
  [[nodiscard]] TrapKind create(const Delivery& delivery, Shard& shard, const Application::Dispatch& dispatch);
  void add_created(const Actor& actor, const Address& address);
  /// Undoes the two functions above, if the step has created its actor. Call for the newest actor first.
  void remove_if_new(const ActorStep& step, Shard& shard);
  /// Adds an actor whose image has just been put into its shard's memory.
  void add_restored(const Address& address);
  /// Call after the commit in which an actor has stopped.
  void note_stop(const Actor& actor);
  /// Deletes the actors that have stopped. Call at the end of each batch, before hashing the state.
  void remove_stopped();

  // Changes.

  /// Call after a commit that may have changed the size of an actor. `before` is its earlier header.
  void note_allocations(const Actor& actor, const ArenaHeader& before);
  /// Calls change(actor) in a step that is never rolled back, and returns the actor. Call only between handlers.
  const Actor& change(Shard& shard, std::uint32_t index, const auto& change) {
    const ArenaHeader before = open_for_change(shard, index);
    {
      const FinalStep step(first_.arena, first_.actor.type->first_block_bytes());
      change(first_.actor);
    }
    note_allocations(first_.actor, before);
    return first_.actor;
  }
  /// Makes all earlier positions in the actors' streams invalid, as if the actors had been created in `batch`. The
  /// actors can only be saved afterwards.
  void renew_streams(std::uint64_t batch);

  // Actors that are still in a snapshot.

  /// Makes this store ask `loader` for each actor that it lacks.
  void load_from(ActorLoader& loader) { loader_ = &loader; }
  [[nodiscard]] ActorLoader* loader() const { return loader_; }
  [[nodiscard]] bool has_failed_to_load() const { return loader_ != nullptr && loader_->has_failed(); }

  [[nodiscard]] const Application& application() const { return application_; }
  [[nodiscard]] DerivedState& derived() { return derived_; }
  [[nodiscard]] ChangeWatch& changes() { return changes_; }
  [[nodiscard]] ActorMetrics& metrics() { return metrics_; }
  [[nodiscard]] Compactor& compactor() const { return *compactor_; }

 private:
  [[nodiscard]] std::uint32_t load_arena(Shard& shard, const Address& address);
  [[nodiscard]] ArenaHeader open_for_change(Shard& shard, std::uint32_t index);

  const Application& application_;
  std::uint64_t shard_memory_bytes_;
  ActorStep& first_;
  const InvocationMonitor& monitor_;
  ShardSet shards_;
  std::uint64_t count_ = 0;
  std::vector<Address> stopped_;  // The actors that have stopped in the current batch, in order.
  ActorLoader* loader_ = nullptr;
  DerivedState derived_{application_, shards_};
  ActorMetrics metrics_{application_};
  ChangeWatch changes_;
  std::unique_ptr<Compactor> compactor_;
  // find() uses these while a handler runs.
  Arena bystander_arena_{UndoLog::min_budget_bytes};
  Actor bystander_{.arena = &bystander_arena_};
};

}  // namespace lockstep
