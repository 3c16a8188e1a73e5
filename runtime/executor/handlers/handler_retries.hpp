// SPDX-License-Identifier: Apache-2.0
#pragma once

/// Some handlers must still succeed after a failure, because no client can retry them: answered(), failed(), those of
/// timers, and upgraded(). This class records such a failure in the actor and in StuckHandlers, schedules the next
/// attempt, and applies an operator's decision. Call its functions only between handlers. Executor thread only.

#include <cstdint>

#include "control_generated.h"
#include "lockstep/detail/delivery.hpp"
#include "lockstep/detail/effects.hpp"
#include "runtime/executor/actor_store.hpp"
#include "runtime/executor/indexes/stuck_handlers.hpp"

namespace lockstep {

class HandlerRetries {
 public:
  HandlerRetries(ActorStore& actors, EffectStage& stage) : actors_(actors), stage_(stage) {}

  /// Keeps the outcome of a call whose answered() or failed() has failed (actors/src/messages/calls.hpp).
  /// `has_crashed` is true if this invocation was skipped because it crashes the node, and false for a mere ban.
  void note_failed_outcome(const Delivery& outcome, Shard& shard, TrapKind trap, bool has_crashed);
  void note_failed_timer(const Delivery& timer, Shard& shard, TrapKind trap, bool has_crashed);
  void note_failed_upgrade(const Address& address, Shard& shard, TrapKind trap);

  /// Applies an operator's decision to a StuckHandler of an actor in `shard`. Does nothing if there is none.
  void resolve(const Address& address, TimerId id, control::Resolution resolution, Shard& shard, std::int64_t now_ns);

 private:
  void resolve_timer(const Actor& actor, const StuckHandler& stuck, control::Resolution resolution,
                     std::int64_t now_ns);
  void resolve_upgrade(const Actor& actor, control::Resolution resolution);

  ActorStore& actors_;
  EffectStage& stage_;
};

}  // namespace lockstep
