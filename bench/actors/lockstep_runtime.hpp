// SPDX-License-Identifier: Apache-2.0
#pragma once

/// Implements ActorRuntime with lockstep, without network or disk. The sending thread also orders the requests and
/// reads the replies. Each executor runs its actors on its own pinned thread, with state hashing enabled.

#include <memory>

#include "bench/actors/actor_runtime.hpp"

namespace lockstep::bench {

struct LockstepShape {
  unsigned executors = 1;
  /// Number of actors, each with its own accounts. Transaction n goes to actor n % actors. Replies from different
  /// executor threads can arrive out of order.
  unsigned actors = 1;
};

std::unique_ptr<ActorRuntime> make_lockstep(Replies& responses, const LockstepShape& shape);

}  // namespace lockstep::bench
