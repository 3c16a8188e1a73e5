// SPDX-License-Identifier: Apache-2.0
#pragma once

/// Replays whole batches and compares every checkpoint with the hash log, for `verify`.

#include "replay/checks/call_checker.hpp"
#include "replay/checks/hosted_checker.hpp"
#include "replay/checks/write_checker.hpp"
#include "replay/core/replayer.hpp"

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
  std::optional<HostedFinding> hosted = {};
  std::uint64_t equal_up_to_batch = 0;  ///< After ErrorCode::diverged: the last batch whose hashes matched.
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

/// Works like replay_fully(), but splits the journal at its snapshots and replays up to `jobs` parts at a time. Each
/// part must end in the state from which the next part starts. Reports the earliest failure in journal order.
///
/// Each job has its own thread, PosixDisk and copy of the state. `on_progress` is called on those threads, one call at
/// a time. `on_checkpoint` is not called.
[[nodiscard]] Result<FullReplay> replay_in_parallel(const DataDirectory& directory, const Application& application,
                                                    FullReplayOptions options, std::uint32_t jobs,
                                                    CheckedFindings& finding);

}  // namespace lockstep
