// SPDX-License-Identifier: Apache-2.0
#pragma once

/// Marker files that keep a diverged or removed member from restarting normally. A member that diverged from the
/// majority is *fenced*: it stores the log and votes, but does not execute. A member does not start at all if it was
/// removed or if no majority agreed on any state (undecided).
///
/// `diverged` is a text file. Its last complete header line gives the verdict and, if known, the majority's hashes. A
/// header line has one of these forms:
///
///     fenced at batch 64; the majority has seq 190, time 1700000000000000000, root 0f.., effects 3a.., chain 77..
///     undecided at batch 64
///
/// Blocking. Single-threaded.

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

/// Records a state hash mismatch. The member applies no batches until an operator runs `cluster unfence`.
struct Fence {
  std::uint64_t batch = 0;             ///< Index of the batch after which the hashes differed.
  std::optional<Checkpoint> majority;  ///< The majority's hashes; empty if a local check found the mismatch.
};

/// Formats the line of the `diverged` marker file that records the batch at which the state hashes differed.
[[nodiscard]] std::string first_line(const Fence& fence);
[[nodiscard]] std::string first_line_undecided(std::uint64_t batch);

/// Appends `text` to the marker file and syncs it.
[[nodiscard]] Result<void> write_evidence(Disk& disk, const std::string& directory, std::string_view text,
                                          const char* name = evidence_name);

/// Records that batch `index` removed node `self`, as reported by node `reported_by`. Returns the error with which the
/// removed node stops.
[[nodiscard]] Error note_removal(Disk& disk, const std::string& directory, std::uint64_t self, std::uint64_t index,
                                 std::uint64_t reported_by);

/// The parsed `diverged` file. A partly written line is ignored. This is safe because the member will detect the
/// divergence again.
struct Evidence {
  std::optional<Fence> fence;
  bool is_undecided = false;
  std::uint64_t undecided_at = 0;  ///< Batch at which no state hash had a majority; 0 if unreadable.
};
[[nodiscard]] Result<Evidence> read_evidence(Disk& disk, const std::string& directory);

/// Returns the recorded divergence, if any. Fails with `diverged` if no state hash had a majority, or with
/// `incompatible` if the member was removed from the cluster.
[[nodiscard]] Result<std::optional<Fence>> read_fence(Disk& disk, const std::string& directory);

}  // namespace lockstep::cluster
