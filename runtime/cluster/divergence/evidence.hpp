// SPDX-License-Identifier: Apache-2.0
#pragma once

/// Evidence: what a member leaves in its data directory when its state is not the majority's, or when nobody knows
/// whose is right, and when it has learned that it was removed. As long as it is there the member does not go on as if
/// nothing were the matter: going on from a wrong state would hide what made it wrong, and who was removed would only
/// disturb the others. One that knows itself to be wrong is *fenced*: it stores and votes, and executes nothing. The
/// other two do not start.
///
/// `diverged` is a text. Its first line, or the last of that form, says which it is, and what a majority came to where
/// there is one:
///
///     fenced at batch 64; the majority came to seq 190, time 1700000000000000000, root 0f.., effects 3a.., chain 77..
///     undecided at batch 64
///
/// Blocking; one thread.

#include <cstdint>
#include <optional>
#include <string>
#include <string_view>

#include "base/error.hpp"
#include "journal/disk/disk.hpp"
#include "runtime/core/checkpoint.hpp"

namespace lockstep::cluster {

inline constexpr const char* evidence_name = "diverged";
inline constexpr const char* removal_name = "removed";

/// Why a member executes nothing.
struct Fence {
  std::uint64_t batch = 0;             ///< at whose end its state was found to be wrong
  std::optional<Checkpoint> majority;  ///< what is right there; nothing where the member found out by itself
};

/// The first lines of `diverged`.
[[nodiscard]] std::string first_line(const Fence& fence);
[[nodiscard]] std::string first_line_undecided(std::uint64_t batch);

/// Durable when it returns. Added to what is there.
[[nodiscard]] Result<void> leave_evidence(Disk& disk, const std::string& directory, std::string_view text,
                                          const char* name = evidence_name);

/// Leaves word that node `self` was removed by batch `index`, as node `told_by` says. Returns the Error with which that
/// node ends.
[[nodiscard]] Error note_removal(Disk& disk, const std::string& directory, std::uint64_t self, std::uint64_t index,
                                 std::uint64_t told_by);

/// Whether the member of this directory is fenced, or (undecided) may not go on until somebody has decided who is
/// right. What a crash left half written says neither: the member finds out again.
struct Evidence {
  std::optional<Fence> fence;
  bool is_undecided = false;
  std::uint64_t undecided_at = 0;  ///< the batch, if it can be read
};
[[nodiscard]] Result<Evidence> read_evidence(Disk& disk, const std::string& directory);

/// The fence, if there is one. Refuses (diverged, incompatible) a directory whose member must not start.
[[nodiscard]] Result<std::optional<Fence>> look_for_fence(Disk& disk, const std::string& directory);

}  // namespace lockstep::cluster
