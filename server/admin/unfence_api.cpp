// SPDX-License-Identifier: Apache-2.0
#include "server/admin/unfence_api.hpp"

#include <fmt/format.h>

#include <algorithm>
#include <nlohmann/json.hpp>
#include <set>
#include <span>
#include <tuple>
#include <utility>

#include "base/json_text.hpp"
#include "base/log.hpp"
#include "base/text.hpp"
#include "replay/core/bundle.hpp"
#include "server/admin/admin_api.hpp"
#include "server/admin/operator_record.hpp"

namespace lockstep {

NLOHMANN_DEFINE_TYPE_NON_INTRUSIVE(MemberReport, node, incarnation, cluster, data, voters, leader, serves, executes,
                                   is_restarting, is_agreed, last_batch, last_break, fenced_batch, reason, has_state,
                                   is_fetching, equal_batch, equal_seq, served_batch, served_seq, served_effects,
                                   hashed_batch, hashed_seq, effects, has_unhashed_term, has_later_requests, root,
                                   resumed_batch, can_send_snapshot, lacks_objects)

// The member's side.

namespace {

constexpr std::uint64_t max_scanned_batches = 10'000;

bool has_request(const BatchView& batch) {
  for (RecordCursor records(batch.payload); const auto record = records.next();)
    if (record->header->kind == RecordKind::message) return true;
  return false;
}

/// Returns the hashes of the first hashed batch from `batch` on, or zeros.
Checkpoint find_hashes(const NodeView& node, std::uint64_t batch) {
  if (const auto recent = node.state.checkpoints().find(batch)) return *recent;
  const auto entries = read_hash_entries_from(node.env.reactor().blocking_disk(), node.env.config.data, batch, 1);
  if (!entries || entries->empty()) return {};
  return checkpoint_of(entries->front());
}

/// Returns false only if the journal has no request after `batch` in a later term than that batch.
Result<bool> find_later_requests(const NodeView& node, std::uint64_t batch) {
  if (batch >= node.log.sealed_index()) return false;
  auto reader = LOCKSTEP_TRY(JournalReader::open(node.env.reactor().blocking_disk(), node.env.config.data, batch));
  std::optional<std::uint64_t> first_term;
  for (std::uint64_t read = 0; read != max_scanned_batches; ++read) {
    const auto next = LOCKSTEP_TRY(reader.next());
    if (!next) return false;
    if (!first_term) first_term = reader.term();
    if (has_request(*next) && reader.term() != first_term) return true;
  }
  return true;
}

/// Returns true if a term ends with requests after its last checkpoint, between the last equal hash and the divergence.
Result<bool> find_unhashed_term(const NodeView& node, const cluster::Fence& fence) {
  const std::uint64_t after = std::max(fence.equal_batch, fence.batch - std::min(fence.batch, max_scanned_batches));
  auto reader = LOCKSTEP_TRY(JournalReader::open(node.env.reactor().blocking_disk(), node.env.config.data, after + 1));
  std::optional<std::uint64_t> unhashed_term;
  for (std::uint64_t index = after + 1; index <= fence.batch; ++index) {
    const auto batch = LOCKSTEP_TRY(reader.next());
    if (!batch) break;
    if (unhashed_term && unhashed_term != reader.term()) return true;
    if (has_request(*batch)) unhashed_term = reader.term();
    if (is_checkpoint(*batch, node.state.genesis().checkpoint_interval)) unhashed_term.reset();
  }
  return false;
}

MemberReport report_of(const NodeView& node, std::uint64_t batch) {
  StateMachine& state = node.state;
  MemberReport report{.node = node.log.member().self(),
                      .incarnation = state.identity().incarnation,
                      .cluster = state.identity().cluster_id.hex(),
                      .data = node.env.config.data,
                      .leader = node.log.replicator().status().leader,
                      .serves = node.accepts_records(),
                      .executes = !state.is_log_only(),
                      .is_agreed = state.execution().snapshots()->agreed_index.load(std::memory_order_relaxed) != 0,
                      .last_batch = node.log.sealed_index(),
                      .last_break = state.execution().snapshots()->last_break(),
                      .resumed_batch = state.resumed_batch()};
  for (const cluster::MemberView& each : node.log.replicator().members())
    if (each.member.role == consensus::MemberRole::voter) report.voters.push_back(each.member.id);
  if (batch != 0) {
    const Checkpoint hashes = find_hashes(node, batch);
    report.hashed_batch = hashes.batch;
    report.hashed_seq = hashes.seq;
    report.root = hashes.root.hex();
    report.effects = hashes.effects.hex();
  }
  if (batch != 0 && state.is_log_only()) report.has_later_requests = find_later_requests(node, batch).value_or(true);
  const std::optional<cluster::Fence>& fence = state.fence();
  if (!fence) return report;
  report.last_break = state.identity().confirmed_break;
  report.fenced_batch = fence->batch;
  report.reason = fence->text();
  report.has_state = !fence->has_lost_state();
  report.lacks_objects = node.env.application.has_hosted_objects() && !fence->has_objects;
  report.is_fetching = fence->next == cluster::Fence::Next::fetch;
  const HardState& stored = state.identity();
  report.can_send_snapshot = stored.activation_index <= stored.snapshot_index && stored.snapshot_index < fence->batch;
  report.equal_batch = fence->equal_batch;
  if (const Checkpoint equal = find_hashes(node, fence->equal_batch); equal.batch == fence->equal_batch)
    report.equal_seq = equal.seq;
  report.is_restarting = state.has_unfence_order() || report.voters.empty();
  if (batch != 0) report.has_unhashed_term = find_unhashed_term(node, *fence).value_or(true);
  report.served_batch = state.last_served().batch;
  report.served_seq = state.last_served().seq;
  report.served_effects = state.last_served().effects.hex();
  return report;
}

Result<DoubtedRequests> own_replies(const NodeView& node, const HistoryBreak& range) {
  const std::string& data = node.env.config.data;
  const auto directory = LOCKSTEP_TRY(DataDirectory::open(node.env.reactor().blocking_disk(), data));
  const auto evidence = read_bundle_evidence(data, range.equal_batch + 1).value_or(std::nullopt);
  return list_doubted(directory, range, evidence ? recorded_replies(*evidence, range) : RepliesBySeq());
}

Result<nlohmann::json> take_unfence_step(const NodeView& node, UnfenceParameters parameters) {
  const std::string step = parameters["step"];
  parameters.erase("step");
  std::map<std::string, std::uint64_t> numbers{
      {"batch", 0}, {"seq", 0}, {"equal_batch", 0}, {"equal_seq", 0}, {"last_batch", 0}};
  for (const auto& [name, value] : parameters) {
    const auto number = parse_decimal<std::uint64_t>(value);
    if (!number || !numbers.contains(name)) return fail(ErrorCode::usage, fmt::format("invalid parameter '{}'", name));
    numbers[name] = *number;
  }
  const HistoryBreak range{numbers["equal_batch"], numbers["equal_seq"], numbers["last_batch"]};
  if (step == "report") return nlohmann::json(report_of(node, numbers["batch"]));
  if (step == "requests") return nlohmann::json(LOCKSTEP_TRY(own_replies(node, range)));
  if (step == "replay") return nlohmann::json(LOCKSTEP_TRY(node.dispute_replay.poll(numbers["seq"])));
  if (range.exists() && range.equal_batch >= range.last_batch)
    return fail(ErrorCode::usage, "the break has no batches");
  if (step == "break" && range.exists() && range.last_batch <= node.log.sealed_index()) {
    // The command plans again after each step, so it finds a new leader by itself.
    const RecordReceipt receipt = append_operator_record(node, {RecordKind::history_break, object_bytes(range)});
    if (receipt != RecordReceipt::not_leader)
      log(LogLevel::warning, "admin", "recording a break in the history: {}", range.text());
  } else if (step == "fence" && node.env.is_member() && !node.state.is_log_only()) {
    node.log.replicator().order_fence(numbers["batch"]);
  } else if (step == "resume" || step == "fetch") {
    LOCKSTEP_TRY(
        node.state.order_unfence(step == "fetch" ? cluster::Fence::Next::fetch : cluster::Fence::Next::resume, range));
  } else {
    return fail(ErrorCode::usage, "invalid step; use `lockstep recover unfence`");
  }
  return nlohmann::json(true);
}

}  // namespace

std::string handle_unfence_request(const NodeView& node, UnfenceParameters parameters) {
  nlohmann::json page{{"schema", "lockstep.cluster.unfence-step/1"}};
  const auto result = take_unfence_step(node, std::move(parameters));
  if (result)
    page["result"] = *result;
  else
    page["error"] = result.error().message;
  return json_text(page);
}

// The command's side.

namespace {

UnfenceParameters parameters_of(const HistoryBreak& range) {
  return {{"equal_batch", std::to_string(range.equal_batch)},
          {"equal_seq", std::to_string(range.equal_seq)},
          {"last_batch", std::to_string(range.last_batch)}};
}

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

}  // namespace

template <class Reply>
Result<Reply> Unfencer::ask(std::size_t address, const char* step, UnfenceParameters parameters) const {
  parameters["step"] = step;
  const nlohmann::json page = parse_json(LOCKSTEP_TRY(post_(address, parameters)));
  try {
    if (page.contains("error")) return fail(ErrorCode::incomplete, page["error"].get<std::string>());
    return page.at("result").get<Reply>();
  } catch (const nlohmann::json::exception&) {
    return fail(ErrorCode::usage,
                "a member does not understand the request; use the command of the members' version of lockstep");
  }
}

Result<UnfencePlan> Unfencer::plan(std::uint64_t source) const {
  std::vector<MemberReport> members;
  std::vector<std::string> unreachable;
  for (std::size_t address = 0; address != addresses_; ++address) {
    auto member = ask<MemberReport>(address, "report");
    if (!member && member.error().code == ErrorCode::usage) return std::unexpected(member.error());
    if (!member) {
      unreachable.push_back(member.error().message);
      continue;
    }
    member->address = address;
    if (!members.empty() && member->cluster != members.front().cluster)
      return fail(ErrorCode::usage, "the addresses belong to different clusters; list only the members of one");
    if (std::ranges::count(members, member->node, &MemberReport::node) == 0) members.push_back(*member);
  }
  // A member that has just started has not published the membership yet.
  const auto informed =
      std::ranges::find_if(members, [](const MemberReport& member) { return !member.voters.empty(); });
  for (MemberReport& member : members)
    if (member.voters.empty() && informed != members.end()) member.voters = informed->voters;

  const auto leader = std::ranges::find(members, true, &MemberReport::serves);
  auto result = leader != members.end() ? plan_from(*leader, members) : choose_source(members, source);
  if (result) result->dispute = LOCKSTEP_TRY(find_dispute(*result, members));
  if (result)
    result->unreachable = std::move(unreachable);
  else if (!unreachable.empty())
    result.error().message += fmt::format(" ({})", join(unreachable, "; "));
  return result;
}

/// Prefers a source that needs no break, then the latest start of a break, and then a state that still exists.
Result<UnfencePlan> Unfencer::choose_source(const std::vector<MemberReport>& members, std::uint64_t source) const {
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
    UnfencePlan candidate = LOCKSTEP_TRY(plan_from(member, members));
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

Result<MemberReport> Unfencer::report_at(const MemberReport& member, std::uint64_t batch) const {
  auto report = ask<MemberReport>(member.address, "report", {{"batch", std::to_string(batch)}});
  if (report) report->address = member.address;
  return report;
}

/// Searches backwards, in growing steps, for a batch at which both members have the same effects. Returns the report of
/// that batch, or zeros.
Result<MemberReport> Unfencer::find_equal_hash(const MemberReport& member, const MemberReport& source) const {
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

Result<UnfencePlan> Unfencer::plan_from(const MemberReport& source, const std::vector<MemberReport>& members) const {
  UnfencePlan plan{source};
  for (const std::uint64_t voter : source.voters)
    if (std::ranges::count(members, voter, &MemberReport::node) == 0) plan.missing_voters.push_back(voter);
  std::uint64_t newest_served = 0;
  for (const MemberReport& member : members) {
    if (member.is_agreed) plan.agreed.push_back(member.node);
    if (member.executes) plan.executing.push_back(member);
    if (member.fenced_batch == 0) continue;
    plan.fenced.push_back(member);
    newest_served = std::max(newest_served, member.served_batch);
    if (member.served_batch == 0 || source.last_break.covers(member.served_batch)) continue;
    const MemberReport at_source = LOCKSTEP_TRY(report_at(source, member.served_batch));
    const bool has_hash = at_source.hashed_batch == member.served_batch;
    const bool was_compared = member.served_batch <= (source.serves ? member : source).equal_batch;
    if (has_hash ? at_source.effects == member.served_effects : was_compared) continue;
    plan.doubts.push_back(fmt::format("node {} answered clients up to batch {}, and node {} has {}", member.node,
                                      member.served_batch, source.node,
                                      has_hash ? "other results" : "no hash to compare with"));
    const MemberReport equal = LOCKSTEP_TRY(find_equal_hash(member, source));
    widen_break(plan, equal.hashed_batch, equal.hashed_seq);
  }
  if (source.serves) return plan;

  bool has_unhashed_replies = newest_served < source.fenced_batch;
  std::uint64_t last_batch = 0;
  for (const MemberReport& member : members) {
    has_unhashed_replies |= LOCKSTEP_TRY(report_at(member, newest_served)).has_later_requests;
    last_batch = std::max(last_batch, member.last_batch);
  }
  plan.has_unknown_replies = LOCKSTEP_TRY(report_at(source, source.fenced_batch)).has_unhashed_term;
  if (plan.has_unknown_replies)
    plan.doubts.emplace_back("an earlier leader failed before it had hashed its last replies");
  if (!source.has_state)
    plan.doubts.push_back(
        fmt::format("node {} has no snapshot of the state that it had, and its replay gives another one", source.node));
  else if (source.lacks_objects)
    plan.doubts.push_back(
        fmt::format("node {} has not kept its hosted objects, and a rebuild may give others", source.node));
  else if (has_unhashed_replies)
    plan.doubts.emplace_back("no reachable member has the hashes of the last results that clients got");
  if (plan.doubts.empty()) return plan;
  widen_break(plan, source.equal_batch, source.equal_seq);
  plan.needed_break.last_batch = last_batch;
  return plan;
}

Result<Dispute> Unfencer::sides_at(std::uint64_t batch, const MemberReport& source,
                                   const std::vector<MemberReport>& members) const {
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
Result<std::optional<Dispute>> Unfencer::find_dispute(const UnfencePlan& plan,
                                                      const std::vector<MemberReport>& members) const {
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
    Dispute dispute = LOCKSTEP_TRY(sides_at(batch, source, members));
    if (dispute.sides.size() > 1 && !is_majority_of(source, dispute.sides.front().size())) return dispute;
  }
  return std::nullopt;
}

Result<ReplayOutcome> Unfencer::replay(const MemberReport& member, const std::function<Result<void>()>& wait) const {
  for (;;) {
    auto outcome = ask<ReplayOutcome>(member.address, "replay", {{"seq", std::to_string(member.hashed_seq)}});
    if (!outcome || *outcome != ReplayOutcome::running) return outcome;
    LOCKSTEP_TRY(wait());
  }
}

DisputeVerdict Unfencer::judge(const Dispute& dispute, const std::function<Result<void>()>& wait) const {
  DisputeVerdict verdict;
  const auto is_reproduced = [&](std::size_t side) {
    const MemberReport& member = dispute.sides[side].front();
    const Result<ReplayOutcome> outcome =
        member.hashed_batch == dispute.batch ? replay(member, wait)
                                             : fail(ErrorCode::incomplete, "it no longer has the hashes of that batch");
    if (!outcome)
      verdict.failures.push_back(fmt::format("node {} cannot replay: {}", member.node, outcome.error().message));
    return outcome && *outcome == ReplayOutcome::equal;
  };

  for (std::size_t side = 1; side != dispute.sides.size() && !verdict.supported; ++side)
    if (is_reproduced(side)) verdict.supported = side;
  verdict.needs_choice = dispute.is_outvoted || verdict.supported || !verdict.failures.empty();
  if (!verdict.needs_choice || !is_reproduced(0)) return verdict;

  verdict.depends_on_host = verdict.supported.has_value();
  if (!verdict.supported) verdict.supported = 0;
  return verdict;
}

DoubtedRequests Unfencer::disputed(const UnfencePlan& plan, const MemberReport& rival) const {
  UnfencePlan other = plan;
  other.source = rival;
  other.needed_break = {rival.equal_batch, rival.equal_seq, std::max(plan.source.last_batch, rival.last_batch)};
  return doubted(other);
}

Result<void> Unfencer::fence_all(const UnfencePlan& plan) const {
  for (const MemberReport& member : plan.executing)
    LOCKSTEP_TRY(ask<bool>(member.address, "fence", {{"batch", std::to_string(plan.dispute.value().batch)}}));
  return {};
}

DoubtedRequests Unfencer::doubted(const UnfencePlan& plan) const {
  const auto replies_of = [&](const MemberReport& member) {
    const auto listed = ask<DoubtedRequests>(member.address, "requests", parameters_of(plan.needed_break));
    if (!listed)
      log(LogLevel::warning, "cluster", "node {} cannot list the requests: {}", member.node, listed.error().message);
    return listed.value_or(DoubtedRequests{plan.needed_break});
  };
  // If several members have led in the range, any of them may have answered a request.
  std::map<std::uint64_t, std::set<std::string>> told;
  for (const MemberReport& member : plan.fenced) {
    if (plan.has_unknown_replies || !plan.needed_break.covers(member.served_batch)) continue;
    for (const DoubtedRequest& request : replies_of(member).first)
      if (request.seq <= member.served_seq) told[request.seq].insert(request.now);
  }
  DoubtedRequests all = replies_of(plan.source);
  for (DoubtedRequest& request : all.first) {
    if (const auto& replies = told[request.seq]; !replies.contains("")) request.told = join(replies, " or ");
    if (!plan.source.serves && !plan.source.has_state) request.now.clear();
  }
  return all;
}

Result<void> Unfencer::start(const UnfencePlan& plan) const {
  if (!plan.source.serves || plan.needed_break.exists()) {
    LOCKSTEP_TRY(
        ask<bool>(plan.source.address, plan.source.serves ? "break" : "resume", parameters_of(plan.needed_break)));
    return {};
  }
  LOCKSTEP_TRY(ask<bool>(plan.fenced.front().address, "fetch"));
  return {};
}

}  // namespace lockstep
