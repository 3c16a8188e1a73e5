// SPDX-License-Identifier: Apache-2.0
#pragma once

/// Replays whole batches and compares every checkpoint with the hash log, for `replay verify`.

#include "replay/history/replayer.hpp"
#include "replay/intercept/call_checker.hpp"
#include "replay/write_checker.hpp"

namespace lockstep {

struct FullReplayOptions {
  ReplayerOptions replayer = {};
  /// The replay starts from the newest snapshot taken at or before this batch, or else as early as possible.
  std::uint64_t from_batch = 0;
  std::uint64_t last_batch = UINT64_MAX;  ///< By default, the end of the journal.
  std::string log_file = {};              ///< Receives the output of Context::log(), unless empty.
  /// Detects writes that bypass the undo log, and nondeterministic calls (docs/reference/checked-mode.md).
  bool checked = false;
};

struct CheckedFindings {
  std::optional<UntrackedWrite> write = {};
  std::optional<ForbiddenCall> call = {};
};

struct FullReplay {
  Position from = {};
  Checkpoint hashes = {};  ///< The hashes after the last batch.
  Verification verification = {};
  std::string not_compared = {};  ///< Why the hash comparison is incomplete. Empty if it is complete.
  std::uint64_t handlers = 0;
  std::uint64_t traps = 0;
  std::uint32_t parts = 1;  ///< Number of parts that were replayed separately; see replay_in_parallel().
};

/// Replays the journal and compares the state hashes with those that the node recorded. Fails with ErrorCode::diverged
/// at the first difference. With `options.checked`, also fails if a handler bypasses the undo log or makes a
/// nondeterministic call, and stores the details in `finding`.
[[nodiscard]] Result<FullReplay> replay_fully(const DataDirectory& directory, const Application& application,
                                              FullReplayOptions options, CheckedFindings& finding);

}  // namespace lockstep
