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
};

/// The bug currently injected into all nodes in this process.
inline NodeBug injected_bug = NodeBug::none;
/// Number of calls that ran the injected bug. Tests check it to confirm that the injection took effect.
inline std::uint64_t intercepted_calls = 0;

}  // namespace lockstep::testing
