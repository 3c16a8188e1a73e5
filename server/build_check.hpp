// SPDX-License-Identifier: Apache-2.0
#pragma once

/// Prevents a rebuilt program from changing results that clients have already seen. The hard state names the build that
/// last executed the journal. Any other build must first pass a trial replay, which records no hashes:
///
/// * It must reproduce every recorded hash after the starting snapshot.
/// * The batches after the last recorded hash must run no handler. A clean shutdown leaves no such batches, and
///   neither does killing an idle node (runtime/executor/idle_hashes.hpp).
///
/// The second rule does not apply if the last build halted, so that a fixed build can execute the fatal batch. It also
/// does not apply to the build that the operator names in `trusted_build`. During a rolling upgrade it covers only
/// committed batches, and the members compare their hashes for the later ones.
/// A trusted build on a member is also exempt from the first rule. Blocking; for startup only.

#include "journal/format/hard_state.hpp"
#include "server/node_environment.hpp"
#include "server/state_machine.hpp"

namespace lockstep {

/// Runs the trial replay if it is needed, and then records this build in `hard_state`. Fails with ErrorCode::diverged
/// if a hash differs, or with ErrorCode::incompatible if hashes are missing.
[[nodiscard]] Result<void> admit_build(const NodeEnvironment& env, const Genesis& genesis,
                                       const StateMachine::ReplayPlan& plan, HardStateFile& hard_state);

/// Records whether this build has halted, and if so its hashes at the halt. Call after replay and before serving.
[[nodiscard]] Result<void> record_halt(StateMachine& state, HardStateFile& hard_state);

}  // namespace lockstep
