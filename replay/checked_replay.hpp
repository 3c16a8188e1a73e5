// SPDX-License-Identifier: Apache-2.0
#pragma once

/// Replays a journal with a WriteChecker on each executor (docs/reference/checked-mode.md).

#include "replay/replay.hpp"
#include "replay/write_checker.hpp"

namespace lockstep {

/// Like replay_journal(), but stops at an untracked write, stores it in `finding` and fails with ErrorCode::diverged.
/// To get the exact invocation and field, pass that `finding` to a second replay on a new Execution.
[[nodiscard]] Result<ReplayResult> replay_checked(JournalReader& reader, Execution& execution, Clock& clock,
                                                  const ReplaySettings& options,
                                                  std::optional<UntrackedWrite>& finding);

}  // namespace lockstep
