// SPDX-License-Identifier: Apache-2.0
#pragma once

/// Marker files that keep a diverged or removed member from restarting normally. A member that has diverged is
/// *fenced*: it stores the log and votes, but does not execute. A member that was removed does not start.
///
/// `diverged` is a text file that only grows. Its last complete line of this form holds the Fence:
///
///     fenced at batch 64; cause leader; equal up to 60; expected seq 190, time 17, root 0f.., ...; next wait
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

inline constexpr const char* fence_marker_name = "diverged";
inline constexpr const char* removal_name = "removed";

/// Records a state hash mismatch, and the progress of `recover unfence`.
struct Fence {
  /// What this member's hashes differ from.
  enum class Cause : std::uint8_t {
    majority,
    leader,     ///< The hashes of the member that answered the clients.
    undecided,  ///< Those of some peers, and no state has a majority.
    replay,     ///< Its own hash log. The state that the member had is lost.
    rebuild,    ///< The checksums that a hosted object had before its rebuild. That object is lost.
    choice,     ///< Those of the state that an operator has chosen.
  };
  enum class Next : std::uint8_t {
    wait,    ///< For an operator.
    fetch,   ///< The member downloads a new snapshot from the leader.
    load,    ///< The next start continues from that snapshot.
    resume,  ///< The next start continues from this member's own state.
  };

  std::uint64_t batch = 0;                  ///< Index of the batch after which the hashes differed.
  std::optional<Checkpoint> expected = {};  ///< The hashes of the majority or the leader.
  Cause cause = Cause::majority;
  std::uint64_t equal_batch = 0;  ///< The last batch at which the hashes are known to have been equal.
  Next next = Next::wait;
  std::uint64_t fetched_batch = 0;    ///< For Next::load.
  HistoryBreak confirmed_break = {};  ///< For Next::resume.
  bool has_objects = false;           ///< The member has kept its hosted objects.

  [[nodiscard]] bool has_lost_state() const { return cause == Cause::replay || cause == Cause::rebuild; }
  /// Returns a text such as "diverged from the majority at batch 64". Its subject is the member.
  [[nodiscard]] std::string text() const;
  friend bool operator==(const Fence&, const Fence&) = default;
};

/// Tells the operator of a fenced member what to do.
inline constexpr const char* unfence_advice =
    "follow \"Divergence\" in the operations guide: if a member still serves, fix the cause first; then run "
    "`lockstep recover unfence --admin ADDRESSES` with the admin addresses of all members";

/// Formats the line of the `diverged` marker file that holds `fence`.
[[nodiscard]] std::string fence_line(const Fence& fence);

/// Appends `text` to the marker file and syncs it.
[[nodiscard]] Result<void> append_marker(Disk& disk, const std::string& directory, std::string_view text,
                                         const char* name = fence_marker_name);

/// Records that batch `index` removed node `self`, as reported by node `reported_by`. Returns the error with which the
/// removed node stops.
[[nodiscard]] Error note_removal(Disk& disk, const std::string& directory, std::uint64_t self, std::uint64_t index,
                                 std::uint64_t reported_by);

/// Returns the recorded divergence, if any. A partly written line is ignored, because the member will detect the
/// divergence again. Fails with `incompatible` if the member was removed from the cluster.
[[nodiscard]] Result<std::optional<Fence>> read_fence(Disk& disk, const std::string& directory);

/// Returns the batch of the newest archived fence that has ended with Fence::Next::resume. Returns 0 if none is
/// readable.
[[nodiscard]] std::uint64_t last_resumed_batch(Disk& disk, const std::string& directory);

/// Returns the report of the rebuild of a hosted object that has fenced the member, or "".
[[nodiscard]] Result<std::string> read_differing_rebuild(Disk& disk, const std::string& directory);

}  // namespace lockstep::cluster
