// SPDX-License-Identifier: Apache-2.0
#include "cluster/recovery/unfence_plan.hpp"

#include <fmt/format.h>

#include <algorithm>
#include <set>
#include <span>
#include <tuple>
#include <utility>

#include "lockstep/detail/assert.hpp"

namespace lockstep {
namespace {

bool is_voter(const MemberReport& member) {
  return std::ranges::count(member.voters, member.node) != 0;
}

bool is_majority_of(const MemberReport& source, std::size_t voters) {
  return 2 * voters > source.voters.size();
}

/// Moves the start of the plan's break back to the end of `equal_batch`.
void widen_break(UnfencePlan& plan, std::uint64_t equal_batch, std::uint64_t equal_seq) {
  if (plan.needed_break.exists() && plan.needed_break.equal_batch <= equal_batch) return;
  plan.needed_break = {equal_batch, equal_seq, plan.source.last_batch};
}

/// Returns true if a member may never be elected, because it may need a snapshot that the fenced leader cannot send.
bool is_behind_fenced_leader(const MemberReport& member, const std::vector<MemberReport>& members) {
  return std::ranges::any_of(members, [&](const MemberReport& other) {
    return other.fenced_batch != 0 && other.leader == other.node && !other.can_send_snapshot &&
           member.last_batch < other.last_batch;
  });
}

/// `covering` covers the last results that the member has released.
void note_omitted_results(MemberReport& member, const HistoryBreak& covering) {
  const bool has_entered = member.last_break.last_batch >= covering.last_batch;
  if (has_entered || member.is_rejoining || member.served_batch <= member.equal_batch) return;

  // A member that has lagged too far has replaced its journal with a peer's snapshot.
  member.omitted_by = covering;
  member.keeps_state = member.has_state && !member.is_fetching && member.snapshot_batch <= covering.last_batch;
}

struct Planner {
  [[nodiscard]] Result<UnfencePlan> choose_source(std::uint64_t source) const;
  [[nodiscard]] Result<MemberReport> find_equal_hash(const MemberReport& member, const MemberReport& source) const;
  [[nodiscard]] Result<void> compare_released(MemberReport& member, UnfencePlan& plan) const;
  [[nodiscard]] Result<void> examine_fenced_source(UnfencePlan& plan) const;
  [[nodiscard]] Result<UnfencePlan> plan_from(const MemberReport& source) const;
  [[nodiscard]] Result<Dispute> sides_at(std::uint64_t batch, const MemberReport& source) const;
  [[nodiscard]] Result<std::optional<Dispute>> find_dispute(const UnfencePlan& plan) const;

  const std::vector<MemberReport>& members;
  const ReportAt& report_at;
};

/// Prefers a source that needs no break, then the latest start of a break, and then a state that still exists.
Result<UnfencePlan> Planner::choose_source(std::uint64_t source) const {
  std::size_t voters = 0;
  for (const MemberReport& member : members) {
    if (member.is_restarting) return fail(ErrorCode::incomplete, fmt::format("node {} is restarting", member.node));
    voters = std::max(voters, member.voters.size());

    if (member.executes && is_voter(member) && (member.node == source || !is_behind_fenced_leader(member, members)))
      return fail(
          ErrorCode::incomplete,
          fmt::format(
              "no member serves, but node {} is not fenced; wait for an election, or see `lockstep cluster status`",
              member.node));
    if (member.leader != 0 && std::ranges::count(members, member.leader, &MemberReport::node) == 0)
      return fail(ErrorCode::incomplete,
                  fmt::format("node {} is the leader; add its address to --admin", member.leader));
  }

  if (2 * static_cast<std::size_t>(std::ranges::count_if(members, is_voter)) <= voters)
    return fail(ErrorCode::incomplete,
                "no majority of the voters is reachable; start all members, and list them in --admin");

  const auto rank = [](const UnfencePlan& plan) {
    return std::tuple(!plan.needed_break.exists(), plan.needed_break.equal_batch, plan.source.has_state,
                      plan.source.served_batch, plan.source.last_batch);
  };

  std::optional<UnfencePlan> best;
  for (const MemberReport& member : members) {
    if (member.fenced_batch == 0 || !is_voter(member) || (source != 0 && member.node != source)) continue;
    UnfencePlan candidate = LOCKSTEP_TRY(plan_from(member));
    if (!best || rank(candidate) > rank(*best)) best = std::move(candidate);
  }
  if (best) return *best;

  const bool has_answered = std::ranges::count(members, source, &MemberReport::node) != 0;
  if (!has_answered && std::ranges::count(members.front().voters, source) != 0)
    return fail(ErrorCode::incomplete, fmt::format("node {} has not answered", source));  // It may be restarting.
  return fail(ErrorCode::usage, source != 0
                                    ? fmt::format("--source {}: that node is not a reachable, fenced voter", source)
                                    : "no voter is fenced; for a halted member, stop it and use --data");
}

/// Searches backwards, in growing steps, for a batch at which both members have the same effects. Returns the report of
/// that batch, or zeros.
Result<MemberReport> Planner::find_equal_hash(const MemberReport& member, const MemberReport& source) const {
  const std::uint64_t newest = std::min(member.equal_batch, member.served_batch - 1);
  for (std::uint64_t distance = 0; distance < newest; distance = 2 * distance + 1) {
    MemberReport own = LOCKSTEP_TRY(report_at(member, newest - distance));
    const MemberReport other = LOCKSTEP_TRY(report_at(source, own.hashed_batch));

    // Only the member may have the hash of a clean stop. Effects are cumulative, so the next hash serves as well.
    if (own.hashed_batch != 0 && other.hashed_batch > own.hashed_batch && other.hashed_batch < member.served_batch)
      own = LOCKSTEP_TRY(report_at(member, other.hashed_batch));
    if (own.hashed_batch == other.hashed_batch && own.effects == other.effects) return own;
  }
  return MemberReport();
}

/// Adds a break to the plan if `member` may have released other results than the source has.
Result<void> Planner::compare_released(MemberReport& member, UnfencePlan& plan) const {
  const MemberReport& source = plan.source;
  if (member.served_batch == 0) return {};

  // The member may have been down during several breaks.
  const MemberReport at_source = LOCKSTEP_TRY(report_at(source, member.served_batch));
  const HistoryBreak& covering =
      source.last_break.covers(member.served_batch) ? source.last_break : at_source.earlier_break;
  const bool is_followed = covering.exists() && covering.last_batch <= source.last_break.last_batch;
  if (is_followed && member.fenced_batch > covering.equal_batch) {
    note_omitted_results(member, covering);
    return {};
  }

  const bool has_hash = at_source.hashed_batch == member.served_batch;
  const std::uint64_t compared_batch =
      source.serves ? std::max(member.equal_batch, member.compared_batch) : source.equal_batch;
  if (has_hash ? at_source.effects == member.served_effects : member.served_batch <= compared_batch) return {};

  plan.doubts.push_back(fmt::format("node {} answered clients up to batch {}, and node {} has {}", member.node,
                                    member.served_batch, source.node,
                                    has_hash ? "other results" : "no hash to compare with"));

  // The choice of an earlier epoch also undoes what the member's last break has changed.
  if (source.keeps_state) {
    widen_break(plan, source.equal_batch, source.equal_seq);
    if (member.last_break.last_batch > source.last_break.last_batch)
      widen_break(plan, member.last_break.equal_batch, member.last_break.equal_seq);
    return {};
  }

  // The source may have pruned the hashes that a majority has compared.
  const MemberReport equal = LOCKSTEP_TRY(find_equal_hash(member, source));
  const bool uses_earlier_comparison = equal.hashed_batch == 0 && !has_hash && source.serves && member.has_state;
  uses_earlier_comparison ? widen_break(plan, member.equal_batch, member.equal_seq)
                          : widen_break(plan, equal.hashed_batch, equal.hashed_seq);
  return {};
}

/// Adds a break to the plan if a fenced source may not continue with the results that clients have.
Result<void> Planner::examine_fenced_source(UnfencePlan& plan) const {
  const MemberReport& source = plan.source;
  const std::uint64_t newest_served = std::ranges::max(plan.fenced, {}, &MemberReport::served_batch).served_batch;
  bool has_unhashed_replies = newest_served < source.fenced_batch;
  for (const MemberReport& member : members)
    has_unhashed_replies |= LOCKSTEP_TRY(report_at(member, newest_served)).has_later_requests;

  plan.has_unknown_replies = LOCKSTEP_TRY(report_at(source, source.fenced_batch)).has_unhashed_term;
  if (plan.has_unknown_replies)
    plan.doubts.emplace_back("an earlier leader failed before it had hashed its last replies");

  const std::uint64_t epoch = std::ranges::max(members, {}, &MemberReport::epoch).epoch;
  if (source.last_break.last_batch < epoch && source.fenced_batch <= epoch)
    plan.doubts.push_back(fmt::format("the state of node {} precedes the last break", source.node));

  if (!source.has_state)
    plan.doubts.push_back(
        fmt::format("node {} has no snapshot of the state that it had, and its replay gives another one", source.node));
  else if (source.lacks_objects)
    plan.doubts.push_back(
        fmt::format("node {} has not kept its hosted objects, and a rebuild may give others", source.node));
  else if (has_unhashed_replies)
    plan.doubts.emplace_back("no reachable member has the hashes of the last results that clients got");
  if (plan.doubts.empty()) return {};

  widen_break(plan, source.equal_batch, source.equal_seq);
  const std::uint64_t last_batch = std::ranges::max(members, {}, &MemberReport::last_batch).last_batch;
  plan.needed_break.last_batch = std::max(last_batch, epoch + 1);
  return {};
}

Result<UnfencePlan> Planner::plan_from(const MemberReport& source) const {
  UnfencePlan plan{source};
  for (const std::uint64_t voter : source.voters)
    if (std::ranges::count(members, voter, &MemberReport::node) == 0) plan.missing_voters.push_back(voter);

  for (const MemberReport& member : members) {
    if (member.is_agreed) plan.agreed.push_back(member.node);
    if (member.executes) plan.executing.push_back(member);
    if (member.fenced_batch != 0) plan.fenced.push_back(member);
  }

  for (MemberReport& member : plan.fenced) LOCKSTEP_TRY(compare_released(member, plan));
  if (!source.serves) LOCKSTEP_TRY(examine_fenced_source(plan));

  LOCKSTEP_ASSERT(plan.needed_break.exists() != plan.doubts.empty(),
                  "a break must have a reason, and each doubt a break");
  return plan;
}

Result<Dispute> Planner::sides_at(std::uint64_t batch, const MemberReport& source) const {
  Dispute dispute{batch, {{LOCKSTEP_TRY(report_at(source, batch))}}};
  // Only a fenced member can become the source, so each other side begins with one.
  std::vector<MemberReport> fenced_first = members;
  std::ranges::sort(fenced_first, {},
                    [](const MemberReport& member) { return std::pair(member.fenced_batch == 0, member.node); });
  for (const MemberReport& member : fenced_first) {
    if (member.node == source.node || !is_voter(member)) continue;
    const MemberReport report = LOCKSTEP_TRY(report_at(member, batch));
    if (report.hashed_batch != batch) continue;

    const auto side = std::ranges::find_if(dispute.sides, [&](const Dispute::Side& each) {
      return each.front().root == report.root && each.front().effects == report.effects;
    });
    if (side != dispute.sides.end()) {
      side->push_back(report);
    } else if (report.fenced_batch != 0) {
      dispute.sides.push_back({report});
    }
  }

  std::ranges::sort(std::span(dispute.sides).subspan(1), {},
                    [](const Dispute::Side& side) { return std::pair(-std::ssize(side), side.front().node); });
  dispute.is_outvoted = dispute.sides.size() > 1 && is_majority_of(source, dispute.sides[1].size());
  return dispute;
}

/// Returns the earliest divergence that neither a majority nor an operator has decided for the source.
Result<std::optional<Dispute>> Planner::find_dispute(const UnfencePlan& plan) const {
  const MemberReport& source = plan.source;
  const auto confirms_source = [](const MemberReport& member) { return member.is_agreed && is_voter(member); };
  if (source.serves &&
      is_majority_of(source, static_cast<std::size_t>(std::ranges::count_if(plan.executing, confirms_source))))
    return std::nullopt;

  std::set<std::uint64_t> batches;
  for (const MemberReport& member : plan.fenced) {
    const bool is_decided = member.fenced_batch <= std::max(source.last_break.last_batch, source.resumed_batch);
    // A member that has only failed to replay its hashes does not contradict them.
    if (!is_decided && member.has_state) batches.insert(member.fenced_batch);
  }

  for (const std::uint64_t batch : batches) {
    Dispute dispute = LOCKSTEP_TRY(sides_at(batch, source));
    if (dispute.sides.size() > 1 && !is_majority_of(source, dispute.sides.front().size())) return dispute;
  }
  return std::nullopt;
}

}  // namespace

Result<UnfencePlan> plan_unfence(const std::vector<MemberReport>& members, std::uint64_t source,
                                 const ReportAt& report_at) {
  const Planner planner{members, report_at};
  const auto leader = std::ranges::find(members, true, &MemberReport::serves);

  UnfencePlan plan = LOCKSTEP_TRY(leader != members.end() ? planner.plan_from(*leader) : planner.choose_source(source));
  plan.dispute = LOCKSTEP_TRY(planner.find_dispute(plan));
  return plan;
}

}  // namespace lockstep
