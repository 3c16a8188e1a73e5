// SPDX-License-Identifier: Apache-2.0
#pragma once

/// ActorRuntime on lockstep, without network or disk. The sending thread runs the sequencer and reads the reply rings.
/// Each executor runs on its own pinned thread, with state hashing enabled.

#include <memory>

#include "bench/actors/actor_runtime.hpp"

namespace lockstep::bench {

struct LockstepShape {
  unsigned executors = 1;
  /// Transaction n goes to actor n % actors. Each actor has its own accounts. Replies are ordered only within an
  /// executor.
  unsigned actors = 1;
};

std::unique_ptr<ActorRuntime> make_lockstep(Replies& responses, const LockstepShape& shape);

}  // namespace lockstep::bench
