// SPDX-License-Identifier: Apache-2.0
#pragma once

/// Reads the text files in which lockstep 0.6 and earlier kept a member's state. The executable of an old release can
/// still write them. A file `removed` marks a removed member. The last complete line of this form in `diverged` holds
/// the fence, and a fence that has ended is in a folder `diverged-N`:
///
///     fenced at batch 64; cause leader; equal up to 60; expected seq 190, time 17, root 0f.., ...; next wait
///
/// Blocking.

#include <cstdint>
#include <string>

#include "cluster/recovery/member_state.hpp"

namespace lockstep::cluster {

inline constexpr const char* old_fence_marker = "diverged";
inline constexpr const char* old_removal_marker = "removed";

/// Sets the fence and its details in `state`, if the file `diverged` has one. That file must exist.
[[nodiscard]] Result<void> read_old_fence(Disk& disk, const std::string& directory, MemberState& state);

/// Returns MemberState::resumed_batch, as far as the folders of the ended fences still show it.
[[nodiscard]] std::uint64_t find_old_resumed_batch(Disk& disk, const std::string& directory);

}  // namespace lockstep::cluster
