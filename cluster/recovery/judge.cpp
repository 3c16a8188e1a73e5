// SPDX-License-Identifier: Apache-2.0
#include "cluster/recovery/judge.hpp"

#include <algorithm>
#include <tuple>

namespace lockstep {
namespace {

using Member = ClusterEvidence::Member;

template <class Predicate>
bool is_majority(const ClusterEvidence& evidence, Predicate holds) {
  const auto counts = [&](const Member& member) { return member.is_voter && holds(member); };
  return 2 * std::ranges::count_if(evidence.members, counts) >
         std::ranges::count(evidence.members, true, &Member::is_voter);
}

/// A later verdict would have ended the member's promise.
bool is_waiting(const ClusterEvidence& evidence, const Member& member) {
  return member.report && member.report->is_waiting != 0 && member.report->handled_batch >= evidence.verdict_batch;
}

/// A promise for a batch that the member does not have as committed would not outlast the install of a snapshot.
bool waits_for(const ClusterEvidence& evidence, const Member& member, std::uint64_t batch) {
  return is_waiting(evidence, member) && member.report->handled_batch >= batch;
}

bool is_absent(const ClusterEvidence& evidence, const Member& member, std::uint64_t batch) {
  const auto agrees = [&](const Member& other) {
    return !other.report || other.report->absences.includes(member.id, batch);
  };
  return !member.report && evidence.has_majority() && std::ranges::all_of(evidence.members, agrees);
}

bool is_unseen(const ClusterEvidence& evidence, std::uint64_t batch) {
  return std::ranges::all_of(evidence.members, [&](const Member& member) {
    if (is_absent(evidence, member, batch)) return true;
    return waits_for(evidence, member, batch) && !evidence.may_have_released(member, batch);
  });
}

/// The crash of one host may have a passing cause.
bool is_reproducible(const ClusterEvidence& evidence, const CrashReport& proposer) {
  const auto has_crashed = [](const Member& member) { return member.report && member.report->crashed_batch != 0; };
  const bool has_several_voters = std::ranges::count(evidence.members, true, &Member::is_voter) > 1;
  return proposer.has_crashed_twice != 0 || (has_several_voters && is_majority(evidence, has_crashed));
}

bool may_skip(const ClusterEvidence& evidence, const Member& proposer) {
  if (!proposer.report || !proposer.report->proposal.is_valid()) return false;
  const CrashReport& report = *proposer.report;
  const std::uint64_t batch = report.proposal.invocation.batch;
  if (!waits_for(evidence, proposer, batch) || report.proposal.end_batch() > evidence.last_batch) return false;

  if (report.confirmed_batch != 0) return evidence.has_majority() && evidence.find_executor_of(batch) == nullptr;
  if (!is_unseen(evidence, batch)) return false;

  const auto is_automatic = [](const Member& member) { return !member.report || member.report->is_automatic != 0; };
  return report.proposal.is_by_operator() ||
         (std::ranges::all_of(evidence.members, is_automatic) && is_reproducible(evidence, report));
}

/// Returns an operator's skip before any other, because it may have only its ID, which another skip would renumber.
std::optional<Skip> choose_proposal(const ClusterEvidence& evidence) {
  std::vector<Skip> allowed;
  for (const Member& member : evidence.members)
    if (may_skip(evidence, member)) allowed.push_back(member.report->proposal);
  if (allowed.empty()) return std::nullopt;

  const Skip skip = std::ranges::min(allowed, {}, [](const Skip& each) {
    return std::tuple(!each.is_by_operator(), each.invocation, xxh3_64(each.bytes()));
  });

  // A break must undo as few acknowledged requests as it can.
  return skip.within(is_unseen(evidence, skip.invocation.batch) ? 0 : no_unseen_batch, evidence.last_batch);
}

/// A retry costs each crashed member another replay, so it waits for the members that may still crash or report.
bool is_retry_due(const ClusterEvidence& evidence) {
  const auto asks = [&](const Member& member) {
    return is_waiting(evidence, member) && member.report->asks_for_retry != 0;
  };
  if (std::ranges::none_of(evidence.members, asks)) return false;

  const std::uint64_t batch = evidence.crashed_batch();
  const auto is_known = [&](const Member& member) {
    return waits_for(evidence, member, batch) || is_absent(evidence, member, batch);
  };
  return evidence.is_overdue || batch == 0 || evidence.find_executor_of(batch) != nullptr ||
         std::ranges::all_of(evidence.members, is_known);
}

}  // namespace

std::uint64_t ClusterEvidence::crashed_batch() const {
  std::uint64_t batch = 0;
  for (const Member& member : members)
    if (member.report) batch = std::max(batch, member.report->crashed_batch);
  return batch;
}

std::uint64_t ClusterEvidence::confirmed_batch(const InvocationId& id) const {
  std::uint64_t batch = 0;
  for (const Member& member : members)
    if (member.report && member.report->proposal.invocation == id)
      batch = std::max(batch, member.report->confirmed_batch);
  return batch;
}

const ClusterEvidence::Member* ClusterEvidence::find_executor_of(std::uint64_t batch) const {
  const auto has_executed = [&](const Member& member) {
    return member.report && member.report->executed_batch >= batch;
  };
  const auto found = std::ranges::find_if(members, has_executed);
  return found == members.end() ? nullptr : &*found;
}

bool ClusterEvidence::has_majority() const {
  return is_majority(*this, [](const Member& member) { return member.report.has_value(); });
}

/// A member that was removed after the batch may have released it too.
bool ClusterEvidence::may_have_released(const Member& member, std::uint64_t batch) const {
  return member.report->first_unseen > batch || membership_batch >= batch;
}

CrashVerdict judge(const ClusterEvidence& evidence) {
  if (const std::optional<Skip> skip = choose_proposal(evidence))
    return {CrashVerdict::Kind::skip, *skip, !is_unseen(evidence, skip->invocation.batch)};

  return {is_retry_due(evidence) ? CrashVerdict::Kind::retry : CrashVerdict::Kind::none};
}

}  // namespace lockstep
