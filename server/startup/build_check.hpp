// SPDX-License-Identifier: Apache-2.0
#pragma once

/// Prevents a rebuilt program from changing results that clients have already seen. The hard state names the build that
/// last executed the journal. Any other build must first pass a trial replay with two rules:
///
/// 1. The replay must reproduce every state hash recorded after the snapshot from which it starts.
/// 2. No handler may run after the last recorded hash, because its result could not be verified. This holds after a
///    clean shutdown, and also if the node was killed after it had been idle for a second.
///
/// Rule 2 is waived if the previous build halted before a batch that crashed it, so that a fixed build can run that
/// batch. In a rolling upgrade, rule 2 covers only committed batches, because the members compare their hashes of later
/// batches with each other. The build named in `trusted_build` is exempt from rule 2 and, in a cluster, from rule 1.
/// Blocking; for startup only.

#include "journal/format/hard_state.hpp"
#include "server/startup/node_environment.hpp"
#include "server/startup/state_machine.hpp"

namespace lockstep {

/// If another build last ran the journal, checks by replay that this build gives the same results. Then records this
/// build in `hard_state`. Fails with `diverged` if a state hash differs, or with `incompatible` if hashes are missing.
[[nodiscard]] Result<void> admit_build(const NodeEnvironment& env, const Genesis& genesis,
                                       const StateMachine::ReplayPlan& plan, HardStateFile& hard_state);

/// Records in `hard_state` whether the node has halted before a handler that keeps crashing, and if so, its state
/// hashes. This lets admit_build() accept a later build that fixes the crash. Call before serving.
[[nodiscard]] Result<void> record_halt(StateMachine& state, HardStateFile& hard_state);

}  // namespace lockstep
