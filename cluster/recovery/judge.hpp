// SPDX-License-Identifier: Apache-2.0
#pragma once

/// Decides what a leader appends after a crash. The first row that applies decides:
///
///     The reports show                                                             Verdict
///     ---------------------------------------------------------------------------  ---------------------
///     that nobody has released the batch (1), and an operator asks for the skip    skip
///     that nobody has released the batch, and that the crash is reproducible (2)   skip
///     a confirmed skip, a majority, and no member that has executed the batch      skip with a break (3)
///     that a member asks for a retry, and no missing report can lead to a skip     retry
///     anything else                                                                none
///
///     (1) Each member waits and has the batch as unseen, or is absent. A member is absent if all that report, who must
///         be a majority, lost contact with it before they had the batch. No membership record follows the batch.
///     (2) A majority of several voters has crashed, or one member has crashed twice. All have `on_crash = "skip"`.
///     (3) Such a skip covers only the invocation.
///
/// All functions are pure.

#include <cstddef>
#include <cstdint>
#include <optional>
#include <vector>

#include "journal/format/skip.hpp"
#include "runtime/crash/crash_record.hpp"

namespace lockstep {

/// What a member tells its peers while any of them waits for a verdict. It is also a peer frame.
///
/// The report of a waiting member is a promise: the member executes nothing until a verdict after `handled_batch` has
/// committed. The promise holds across terms and restarts.
struct CrashReport {
  std::uint64_t handled_batch = 0;  ///< The member has handled all verdicts up to this committed batch.
  std::uint64_t first_unseen = no_unseen_batch;
  std::uint64_t executed_batch = 0;  ///< The last batch that the running process has finished.
  std::uint64_t crashed_batch = 0;   ///< 0 if the member has not crashed.
  Absences absences = {};
  NodeSet excused = 0;  ///< See VerdictWait::excused.
  Skip proposal = {};   ///< Valid if the member asks for a skip.
  std::uint8_t is_waiting = 0;
  std::uint8_t asks_for_retry = 0;
  std::uint8_t has_crashed_twice = 0;
  std::uint8_t is_automatic = 0;  ///< 1 if the member has `on_crash = "skip"`.
  std::uint8_t zero[4] = {};
  /// An operator accepts that the proposal may change the results up to this batch. 0 without a confirmation.
  std::uint64_t confirmed_batch = 0;

  friend bool operator==(const CrashReport&, const CrashReport&) = default;
};
static_assert(sizeof(CrashReport) == 288 && offsetof(CrashReport, absences) == 32);
static_assert(offsetof(CrashReport, proposal) == 56 && offsetof(CrashReport, is_waiting) == 272);

/// What one member knows about the crashes of its cluster.
struct ClusterEvidence {
  struct Member {
    std::uint64_t id = 0;
    bool is_voter = true;
    std::optional<CrashReport> report = {};  ///< Empty unless the member is connected and has reported.
  };

  std::vector<Member> members;
  std::uint64_t verdict_batch = 0;     ///< The log has no verdict after this batch.
  std::uint64_t membership_batch = 0;  ///< The newest membership record in the log.
  std::uint64_t last_batch = 0;        ///< The end of the log.
  bool is_overdue = false;             ///< The missing reports have had their time.

  /// Returns the newest batch in which a member has crashed, or 0.
  [[nodiscard]] std::uint64_t crashed_batch() const;
  /// Returns the largest CrashReport::confirmed_batch of the members that propose to skip `id`.
  [[nodiscard]] std::uint64_t confirmed_batch(const InvocationId& id) const;
  /// Returns the first member whose running process has executed `batch`, or null.
  [[nodiscard]] const Member* find_executor_of(std::uint64_t batch) const;
  /// Returns true if a majority of the voters has reported.
  [[nodiscard]] bool has_majority() const;
  /// Returns true if a member that has reported may have released a result of `batch`.
  [[nodiscard]] bool may_have_released(const Member& member, std::uint64_t batch) const;
};

struct CrashVerdict {
  enum class Kind : std::uint8_t { none, retry, skip };

  Kind kind = Kind::none;
  Skip skip = {};
  bool needs_break = false;  ///< The skip may change results that clients have.

  friend bool operator==(const CrashVerdict&, const CrashVerdict&) = default;
};

/// A verdict has at most one skip, because a member resumes after the first verdict that it sees. Members with
/// different executors may crash in different handlers, so the earliest invocation is skipped first.
[[nodiscard]] CrashVerdict judge(const ClusterEvidence& evidence);

}  // namespace lockstep
