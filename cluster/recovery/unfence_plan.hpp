// SPDX-License-Identifier: Apache-2.0
#pragma once

/// Decides what `recover unfence` does. One member is the *source*, whose state the cluster keeps:
///
///     a member serves       It is the source. Each fenced member fetches a new snapshot from it.
///     all are fenced        The source resumes. After a break, the others follow by themselves (epochs.hpp).
///                           Otherwise they stay fenced, so that an upgrade can first bring the fix.
///
/// The invariants:
///
/// * The plan has a break, which an operator must confirm, unless the source is known to have the effects of each
///   member's newest served checkpoint.
/// * The plan has a *dispute* if no majority has the hashes of the source, because the source may be the faulty member.
/// * The plan follows from the members' reports alone, so the command keeps no state and can be repeated at any point.
///
/// server/admin/unfence_api.hpp gathers the reports and takes the steps.

#include <cstddef>
#include <cstdint>
#include <functional>
#include <optional>
#include <string>
#include <vector>

#include "base/error.hpp"
#include "journal/format/history_break.hpp"

namespace lockstep {

struct MemberReport {
  std::size_t address = 0;  ///< The member's position among the command's addresses. It is not sent.
  std::uint64_t node = 0;
  std::uint64_t incarnation = 0;
  std::string cluster = {};
  std::string data = {};
  std::vector<std::uint64_t> voters = {};
  std::uint64_t leader = 0;
  bool serves = false;
  bool executes = false;
  bool is_restarting = false;
  bool is_agreed = false;  ///< Its peers have confirmed a hash that it computed since it started.
  std::uint64_t last_batch = 0;
  HistoryBreak last_break = {};     ///< The last break that its state follows.
  std::uint64_t epoch = 0;          ///< The end of the last break that it knows to have committed.
  std::uint64_t resumed_batch = 0;  ///< An operator has chosen its state after the divergence at this batch.

  // Of a fenced member.
  std::uint64_t fenced_batch = 0;
  std::string reason = {};
  bool has_state = false;      ///< No replay has failed to reproduce its hashes.
  bool lacks_objects = false;  ///< It was killed, or a save failed, before it had kept its hosted objects.
  bool is_fetching = false;
  bool is_rejoining = false;       ///< See cluster::Rejoin::fetches.
  bool keeps_state = false;        ///< See cluster::Rejoin::keeps_state. The plan also sets it for an earlier break.
  bool can_send_snapshot = false;  ///< It has one of its release that precedes the divergence, or needs none.
  std::uint64_t equal_batch = 0;
  std::uint64_t equal_seq = 0;
  std::uint64_t compared_batch = 0;  ///< See cluster::Fence.
  std::uint64_t served_batch = 0;    ///< Its newest served checkpoint, or 0.
  std::uint64_t served_seq = 0;
  std::string served_effects = {};
  std::uint64_t snapshot_batch = 0;
  HistoryBreak omitted_by = {};  ///< The break that has given up its released results. The plan sets it.

  // About the batch that the request names.
  std::uint64_t hashed_batch = 0;  ///< The first batch from there on of which the member has hashes, or 0.
  std::uint64_t hashed_seq = 0;
  std::string root = {};
  std::string effects = {};        ///< The effects hash of `hashed_batch`.
  bool has_unhashed_term = false;  ///< Shortly before the member diverged, a leader failed without hashing its replies.
  bool has_later_requests = false;  ///< A later leader than that of the batch may have answered requests.
  HistoryBreak earlier_break = {};  ///< A break before the last one that covers the batch.
};

struct Dispute {
  /// Voters with equal hashes at the disputed batch. Their reports are about that batch.
  using Side = std::vector<MemberReport>;

  std::uint64_t batch = 0;
  std::vector<Side> sides = {};  ///< First that of the source, and then the others by falling size.
  bool is_outvoted = false;      ///< The second side is a majority of the voters.
};

struct UnfencePlan {
  MemberReport source = {};
  std::vector<MemberReport> fenced = {};
  std::vector<std::uint64_t> agreed = {};  ///< The members that execute, and whose state their peers have confirmed.
  std::vector<MemberReport> executing = {};
  std::optional<Dispute> dispute = {};
  HistoryBreak needed_break = {};
  bool has_unknown_replies = false;                ///< The evidence does not show which replies the clients got.
  std::vector<std::string> doubts = {};            ///< Why the break is needed.
  std::vector<std::uint64_t> missing_voters = {};  ///< They are unreachable, or the command lacks their addresses.
  std::vector<std::string> unreachable = {};       ///< The error of each address that has not answered.
};

/// Returns a member's report about a batch.
using ReportAt = std::function<Result<MemberReport>(const MemberReport& member, std::uint64_t batch)>;

/// `source` is the ID of the member that the operator has chosen, or 0. Fails with ErrorCode::incomplete if a later
/// attempt may succeed, for example after an election.
[[nodiscard]] Result<UnfencePlan> plan_unfence(const std::vector<MemberReport>& members, std::uint64_t source,
                                               const ReportAt& report_at);

}  // namespace lockstep
