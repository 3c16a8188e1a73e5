// SPDX-License-Identifier: Apache-2.0
#pragma once

/// Both sides of `recover unfence --admin`. cluster/recovery/unfence_plan.hpp decides what the command does.
/// It uses POST /cluster/unfence with these values of `step`:
///
///     report [batch]        The member's MemberReport
///     requests BREAK        The DoubtedRequests, with the replies that this member computed
///     requests batch        The same, from that batch to the end of the log
///     replay seq            The ReplayOutcome
///     fence batch           A member that executes fences itself.
///     break BREAK           The leader appends a break record.
///     resume [BREAK]        See cluster::Fence::Next. With a break, the member first proposes it.
///     fetch
///
/// BREAK stands for the parameters `equal_batch`, `equal_seq` and `last_batch`. All functions block.

#include <cstdint>
#include <functional>
#include <map>
#include <optional>
#include <string>
#include <vector>

#include "cluster/recovery/unfence_plan.hpp"
#include "journal/format/operator_name.hpp"
#include "replay/debugger/doubted_requests.hpp"
#include "server/recovery/dispute_replay.hpp"

namespace lockstep {

struct NodeView;
using UnfenceParameters = std::map<std::string, std::string>;

/// Returns the JSON reply to one step. Thread-safe.
[[nodiscard]] std::string handle_unfence_request(const NodeView& node, UnfenceParameters parameters,
                                                 const OperatorName& caller);

/// What replays say about a dispute.
struct DisputeVerdict {
  std::optional<std::size_t> supported = {};  ///< The side whose hashes a replay reproduces.
  std::vector<std::string> failures = {};     ///< Of the replays that could not compare.
  bool depends_on_host = false;               ///< The source reproduces its own hashes too.
  bool needs_choice = false;                  ///< Only an operator may select the source.
};

class Unfencer {
 public:
  using Post = std::function<Result<std::string>(std::size_t address, const UnfenceParameters&)>;

  Unfencer(std::size_t addresses, Post post) : addresses_(addresses), post_(std::move(post)) {}

  /// See plan_unfence().
  [[nodiscard]] Result<UnfencePlan> plan(std::uint64_t source = 0) const;
  /// Lists the requests of the plan's break, as far as the members can name them.
  [[nodiscard]] DoubtedRequests doubted(const UnfencePlan& plan) const;
  /// Replays the disputed batches on one member of each side. Calls `wait` while one runs, and gives up if that fails.
  [[nodiscard]] DisputeVerdict judge(const Dispute& dispute, const std::function<Result<void>()>& wait) const;
  /// Lists the replies that would change if a fenced member took the place of the plan's source.
  [[nodiscard]] DoubtedRequests disputed(const UnfencePlan& plan, const MemberReport& rival) const;
  /// Lists the results that a member has released, and MemberReport::omitted_by omits.
  [[nodiscard]] Result<DoubtedRequests> omitted(const UnfencePlan& plan, const MemberReport& member) const;
  /// Lists the requests from `batch` to the end of a member's log.
  [[nodiscard]] Result<DoubtedRequests> requests_from(std::size_t address, std::uint64_t batch) const;
  /// Ends the service, so that a member that differs after `batch` can be the source.
  [[nodiscard]] Result<void> fence_all(const UnfencePlan& plan, std::uint64_t batch) const;
  /// Starts the first step of a plan that has fenced members. That confirms its break.
  [[nodiscard]] Result<void> start(const UnfencePlan& plan) const;

 private:
  template <class Reply>
  [[nodiscard]] Result<Reply> ask(std::size_t address, const char* step, UnfenceParameters parameters = {}) const;
  [[nodiscard]] Result<MemberReport> report_at(const MemberReport& member, std::uint64_t batch) const;
  [[nodiscard]] Result<ReplayOutcome> replay(const MemberReport& member,
                                             const std::function<Result<void>()>& wait) const;

  std::size_t addresses_;
  Post post_;
};

}  // namespace lockstep
