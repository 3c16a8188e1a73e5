// SPDX-License-Identifier: Apache-2.0
#pragma once

/// An ActorStep is one actor's part in a delivery: all that its handlers write, from the first one until the commit or
/// the rollback. Every handler runs in one, whether a message or a transaction has caused it.
///
///     attach(), begin()           end_handler()            commit() or undo()
///     closed ─────────▶ running ◀──────────────▶ returned ─────────────────▶ closed
///                          │     begin_handler()                               ▲
///                          └──────────────────────── undo() ───────────────────┘
///
/// begin() and commit() run for every message. A caller whose control flow gives that order passes `is_checked` as
/// false.
///
/// Executor thread only.

#include <cstddef>
#include <cstdint>

#include "lockstep/application.hpp"
#include "lockstep/detail/assert.hpp"
#include "runtime/executor/shard.hpp"

namespace lockstep {

class ActorStep {
 public:
  /// The arguments are those of the UndoLog.
  ActorStep(std::size_t undo_budget_bytes, bool is_preallocated) : arena(undo_budget_bytes, is_preallocated) {}

  [[nodiscard]] bool is_closed() const { return phase_ == Phase::closed; }
  [[nodiscard]] bool is_running() const { return phase_ == Phase::running; }
  [[nodiscard]] bool has_returned() const { return phase_ == Phase::returned; }
  [[nodiscard]] ActorHeader& header() const { return *reinterpret_cast<ActorHeader*>(arena.first_block_data()); }

  /// Selects the actor that has arena `index` of `shard`, and tells the shard that the actor may change.
  void attach(Shard& shard, std::uint32_t index, const ActorType& type, std::uint32_t first_block_bytes) {
    shard.memory.prepare_step(index, first_block_bytes);
    shard.memory.attach(arena, index);
    actor.type = &type;
  }
  /// Starts the actor's first handler in this delivery. Traps if the actor's struct does not fit in the undo log.
  template <bool is_checked>
  void begin(std::uint32_t first_block_bytes) {
    LOCKSTEP_ASSERT(!is_checked || is_closed(), "a step must be committed or undone before the next one begins");
    phase_ = Phase::running;
    if (!arena.begin_step(first_block_bytes)) [[unlikely]]
      detail::trap(TrapKind::write_budget, "handler_write_bytes", arena.undo_log().budget_bytes());
  }
  /// Starts a further handler.
  void begin_handler() {
    LOCKSTEP_ASSERT(has_returned(), "an actor's handler must return before its next one begins");
    phase_ = Phase::running;
  }
  void end_handler() {
    phase_ = Phase::returned;
    arena.finish_handler();
  }
  /// Ends the step. `commit_arena()` must commit the arena through ShardMemory::commit().
  template <bool is_checked>
  void commit(const auto& commit_arena) {
    LOCKSTEP_ASSERT(!is_checked || has_returned(), "all handlers of an actor must return before it commits");
    phase_ = Phase::closed;
    commit_arena();
  }
  void undo() {
    LOCKSTEP_ASSERT(!is_closed(), "a step must be undone before it is committed, and only once");
    phase_ = Phase::closed;
    arena.undo();
  }

  Arena arena;
  Actor actor{.arena = &arena};

 private:
  enum class Phase : std::uint8_t { closed, running, returned };

  Phase phase_ = Phase::closed;
};

}  // namespace lockstep
