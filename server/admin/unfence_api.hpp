// SPDX-License-Identifier: Apache-2.0
#pragma once

/// Both sides of `recover unfence --admin`. One member is the *source*, whose state the cluster keeps:
///
///     a member serves       It is the source. Each fenced member fetches a new snapshot from it.
///     all are fenced        The source resumes alone. The others stay fenced, so that an upgrade can bring the fix.
///
/// The source must have the effects hash of each member's newest served checkpoint. If that cannot be shown, the plan
/// has a break, which an operator must confirm. If no majority has the hashes of the source, the plan has a *dispute*,
/// because the source itself may be the faulty member. The plan follows from the members' reports alone, so the command
/// keeps no state and can be repeated at any point. It uses POST /cluster/unfence with these values of `step`:
///
///     report [batch]        The member's MemberReport
///     requests BREAK        The DoubtedRequests, with the replies that this member computed
///     replay seq            The ReplayOutcome
///     fence batch           A member that executes fences itself.
///     break BREAK           The leader appends a break record.
///     resume [BREAK]        See cluster::Fence::Next.
///     fetch
///
/// BREAK stands for the parameters `equal_batch`, `equal_seq` and `last_batch`. All functions block.

#include <cstdint>
#include <functional>
#include <map>
#include <optional>
#include <string>
#include <vector>

#include "replay/debugger/doubted_requests.hpp"
#include "server/admin/dispute_replay.hpp"

namespace lockstep {

struct NodeView;
using UnfenceParameters = std::map<std::string, std::string>;

/// Returns the JSON reply to one step. Thread-safe.
[[nodiscard]] std::string handle_unfence_request(const NodeView& node, UnfenceParameters parameters);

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
  HistoryBreak last_break = {};
  std::uint64_t resumed_batch = 0;  ///< An operator has chosen its state after the divergence at this batch.

  // Of a fenced member.
  std::uint64_t fenced_batch = 0;
  std::string reason = {};
  bool has_state = false;      ///< No replay has failed to reproduce its hashes.
  bool lacks_objects = false;  ///< It was killed, or a save failed, before it had kept its hosted objects.
  bool is_fetching = false;
  bool can_send_snapshot = false;  ///< It has one of its release that precedes the divergence, or needs none.
  std::uint64_t equal_batch = 0;
  std::uint64_t equal_seq = 0;
  std::uint64_t served_batch = 0;  ///< Its newest served checkpoint, or 0.
  std::uint64_t served_seq = 0;
  std::string served_effects = {};

  // About the batch that the request names.
  std::uint64_t hashed_batch = 0;  ///< The first batch from there on of which the member has hashes, or 0.
  std::uint64_t hashed_seq = 0;
  std::string root = {};
  std::string effects = {};        ///< The effects hash of `hashed_batch`.
  bool has_unhashed_term = false;  ///< Shortly before the member diverged, a leader failed without hashing its replies.
  bool has_later_requests = false;  ///< A later leader than that of the batch may have answered requests.
};

struct Dispute {
  /// Voters with equal hashes at the disputed batch. Their reports are about that batch.
  using Side = std::vector<MemberReport>;

  std::uint64_t batch = 0;
  std::vector<Side> sides = {};  ///< First that of the source, and then the others by falling size.
  bool is_outvoted = false;      ///< The second side is a majority of the voters.
};

/// What replays say about a dispute.
struct DisputeVerdict {
  std::optional<std::size_t> supported = {};  ///< The side whose hashes a replay reproduces.
  std::vector<std::string> failures = {};     ///< Of the replays that could not compare.
  bool depends_on_host = false;               ///< The source reproduces its own hashes too.
  bool needs_choice = false;                  ///< Only an operator may select the source.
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

class Unfencer {
 public:
  using Post = std::function<Result<std::string>(std::size_t address, const UnfenceParameters&)>;

  Unfencer(std::size_t addresses, Post post) : addresses_(addresses), post_(std::move(post)) {}

  /// `source` is the ID of the member that the operator has chosen, or 0. Fails with ErrorCode::incomplete if a later
  /// attempt may succeed, for example after an election.
  [[nodiscard]] Result<UnfencePlan> plan(std::uint64_t source = 0) const;
  /// Lists the requests of the plan's break, as far as the members can name them.
  [[nodiscard]] DoubtedRequests doubted(const UnfencePlan& plan) const;
  /// Replays the disputed batches on one member of each side. Calls `wait` while one runs, and gives up if that fails.
  [[nodiscard]] DisputeVerdict judge(const Dispute& dispute, const std::function<Result<void>()>& wait) const;
  /// Lists the replies that would change if a fenced member took the place of the plan's source.
  [[nodiscard]] DoubtedRequests disputed(const UnfencePlan& plan, const MemberReport& rival) const;
  /// Ends the service of a plan with a dispute, so that a fenced member can be the source.
  [[nodiscard]] Result<void> fence_all(const UnfencePlan& plan) const;
  /// Starts the first step of a plan that has fenced members. That confirms its break.
  [[nodiscard]] Result<void> start(const UnfencePlan& plan) const;

 private:
  template <class Reply>
  [[nodiscard]] Result<Reply> ask(std::size_t address, const char* step, UnfenceParameters parameters = {}) const;
  [[nodiscard]] Result<MemberReport> report_at(const MemberReport& member, std::uint64_t batch) const;
  [[nodiscard]] Result<MemberReport> find_equal_hash(const MemberReport& member, const MemberReport& source) const;
  [[nodiscard]] Result<UnfencePlan> plan_from(const MemberReport& source,
                                              const std::vector<MemberReport>& members) const;
  [[nodiscard]] Result<UnfencePlan> choose_source(const std::vector<MemberReport>& members, std::uint64_t source) const;
  [[nodiscard]] Result<std::optional<Dispute>> find_dispute(const UnfencePlan& plan,
                                                            const std::vector<MemberReport>& members) const;
  [[nodiscard]] Result<Dispute> sides_at(std::uint64_t batch, const MemberReport& source,
                                         const std::vector<MemberReport>& members) const;
  [[nodiscard]] Result<ReplayOutcome> replay(const MemberReport& member,
                                             const std::function<Result<void>()>& wait) const;

  std::size_t addresses_;
  Post post_;
};

}  // namespace lockstep
