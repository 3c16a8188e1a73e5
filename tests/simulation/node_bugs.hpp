// SPDX-License-Identifier: Apache-2.0
#pragma once

/// Bugs that the mutation tests inject into production code, through the linker's --wrap option. Not thread-safe.

#include <cstdint>

namespace lockstep::testing {

enum class NodeBug {
  none,
  ignore_checkpoints,
  skip_leadership_check,
  restart_commits_all,
  skip_deduplication,
  drop_timestamps,
  skip_rewind,
  skip_released_batch,
  trust_unsynced_file,
  omit_break_of_skip,
  excuse_any_member,
  stay_in_earlier_epoch,
  narrow_break,
  omit_retry,
};

/// The bug currently injected into all nodes in this process.
inline NodeBug injected_bug = NodeBug::none;
/// Number of calls that ran the injected bug. Tests check it to confirm that the injection took effect.
inline std::uint64_t intercepted_calls = 0;

}  // namespace lockstep::testing
