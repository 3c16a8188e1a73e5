// SPDX-License-Identifier: Apache-2.0
#pragma once

#include "replay/history/full_replay.hpp"

namespace lockstep {

/// Works like replay_fully(), but splits the journal at its snapshots and replays up to `jobs` parts at a time. Each
/// part must end in the state from which the next part starts. Reports the earliest failure in journal order.
///
/// Each job has its own thread, PosixDisk and copy of the state. `on_progress` is called on those threads, one call at
/// a time. `on_checkpoint` is not called.
[[nodiscard]] Result<FullReplay> replay_in_parallel(const DataDirectory& directory, const Application& application,
                                                    FullReplayOptions options, std::uint32_t jobs,
                                                    CheckedFindings& finding);

}  // namespace lockstep
