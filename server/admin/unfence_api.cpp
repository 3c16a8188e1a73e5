// SPDX-License-Identifier: Apache-2.0
#include "server/admin/unfence_api.hpp"

#include <fmt/format.h>

#include <algorithm>
#include <nlohmann/json.hpp>
#include <set>
#include <utility>

#include "base/json_text.hpp"
#include "base/log.hpp"
#include "base/text.hpp"
#include "cluster/recovery/epochs.hpp"
#include "journal/repair/skips.hpp"
#include "replay/core/bundle.hpp"
#include "server/admin/admin_api.hpp"
#include "server/admin/operator_record.hpp"

namespace lockstep {

NLOHMANN_DEFINE_TYPE_NON_INTRUSIVE(MemberReport, node, incarnation, cluster, data, voters, leader, serves, executes,
                                   is_restarting, is_agreed, last_batch, last_break, fenced_batch, reason, has_state,
                                   is_fetching, equal_batch, equal_seq, served_batch, served_seq, served_effects,
                                   hashed_batch, hashed_seq, effects, has_unhashed_term, has_later_requests, root,
                                   resumed_batch, can_send_snapshot, lacks_objects, epoch, is_rejoining, keeps_state,
                                   compared_batch, snapshot_batch, earlier_break)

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
  if (const auto recent = node.replica.checkpoints().find(batch)) return *recent;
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
    if (is_checkpoint(*batch, node.replica.genesis().checkpoint_interval)) unhashed_term.reset();
  }
  return false;
}

/// Returns the first committed break that covers `batch`, or zeros.
Result<HistoryBreak> find_break_over(const NodeView& node, std::uint64_t batch) {
  const std::uint64_t end = std::min(node.log.replicator().status().commit_index, batch + max_scanned_batches);
  auto reader = LOCKSTEP_TRY(JournalReader::open(node.env.reactor().blocking_disk(), node.env.config.data, batch));
  for (std::uint64_t index = batch; index <= end; ++index) {
    const auto next = LOCKSTEP_TRY(reader.next());
    if (!next) break;

    for (RecordCursor records(next->payload); const auto record = records.next();)
      if (const auto found = break_in(*record); found && found->covers(batch)) return *found;
  }
  return HistoryBreak();
}

MemberReport report_of(const NodeView& node, std::uint64_t batch) {
  LocalReplica& replica = node.replica;
  const HistoryBreak known_break = node.log.replicator().last_break();
  MemberReport report{.node = node.log.member().self(),
                      .incarnation = replica.identity().incarnation,
                      .cluster = replica.identity().cluster_id.hex(),
                      .data = node.env.config.data,
                      .leader = node.log.replicator().status().leader,
                      .serves = node.accepts_records(),
                      .executes = !replica.is_log_only(),
                      .is_agreed = replica.execution().snapshots()->agreed_index.load(std::memory_order_relaxed) != 0,
                      .last_batch = node.log.sealed_index(),
                      .last_break = replica.execution().snapshots()->last_break(),
                      .epoch = known_break.last_batch,
                      .resumed_batch = replica.resumed_batch()};

  for (const cluster::MemberView& each : node.log.replicator().members())
    if (each.member.role == consensus::MemberRole::voter) report.voters.push_back(each.member.id);

  if (batch != 0) {
    const Checkpoint hashes = find_hashes(node, batch);
    report.hashed_batch = hashes.batch;
    report.hashed_seq = hashes.seq;
    report.root = hashes.root.hex();
    report.effects = hashes.effects.hex();
  }
  if (batch != 0 && replica.is_log_only()) report.has_later_requests = find_later_requests(node, batch).value_or(true);
  if (batch != 0 && batch <= known_break.equal_batch)
    report.earlier_break = find_break_over(node, batch).value_or(HistoryBreak());
  if (!replica.fence()) return report;

  // The replicator changes the stored fence.
  const auto member = cluster::read_member_state(node.env.reactor().blocking_disk(), node.env.config.data);
  const std::optional<cluster::Fence> fence = member && member->fence ? member->fence : replica.fence();
  report.last_break = replica.identity().confirmed_break;
  report.fenced_batch = fence->batch;
  report.reason = fence->text();
  report.has_state = !fence->has_lost_state();
  report.lacks_objects = node.env.application.has_hosted_objects() && !fence->has_objects;
  report.is_fetching = fence->next == cluster::Fence::Next::fetch;

  const HardState& stored = replica.identity();
  const cluster::Rejoin rejoin = cluster::rejoin_after(known_break, *fence, stored, replica.last_served().batch);
  report.is_rejoining = rejoin == cluster::Rejoin::fetches;
  report.keeps_state = rejoin == cluster::Rejoin::keeps_state && fence->next == cluster::Fence::Next::wait;
  report.snapshot_batch = stored.snapshot_index;
  report.can_send_snapshot = stored.activation_index <= stored.snapshot_index && stored.snapshot_index < fence->batch;

  report.equal_batch = fence->equal_batch;
  report.compared_batch = fence->compared_batch;
  if (const Checkpoint equal = find_hashes(node, fence->equal_batch); equal.batch == fence->equal_batch)
    report.equal_seq = equal.seq;
  else if (const auto after = break_over(node.env.reactor().blocking_disk(), report.data, fence->equal_batch + 1, 0))
    report.equal_seq = after->equal_seq;

  const bool is_resuming = fence->next == cluster::Fence::Next::propose || fence->next == cluster::Fence::Next::resume;
  report.is_restarting = replica.has_unfence_order() || is_resuming || report.voters.empty();
  if (batch != 0) report.has_unhashed_term = find_unhashed_term(node, *fence).value_or(true);
  report.served_batch = replica.last_served().batch;
  report.served_seq = replica.last_served().seq;
  report.served_effects = replica.last_served().effects.hex();
  return report;
}

/// Opens the node's journal. If a peer's snapshot has replaced the part after `batch`, opens the bundle that has it.
Result<DataDirectory> open_journal_after(const NodeView& node, std::uint64_t batch) {
  Disk& disk = node.env.reactor().blocking_disk();
  auto own = LOCKSTEP_TRY(DataDirectory::open(disk, node.env.config.data));
  if (own.first().batch <= batch || !node.replica.fence()) return own;

  if (const std::optional<std::string> path = newest_bundle(own.path())) {
    auto bundle = DataDirectory::open(disk, *path);
    if (bundle && bundle->first().batch <= batch && batch < bundle->last().batch) return bundle;
  }
  return own;
}

Result<DoubtedRequests> own_replies(const NodeView& node, const HistoryBreak& range) {
  const std::string& data = node.env.config.data;
  const auto directory = LOCKSTEP_TRY(open_journal_after(node, range.equal_batch));
  const auto evidence = read_bundle_evidence(data, range.equal_batch + 1).value_or(std::nullopt);
  return list_doubted(directory, range, evidence ? recorded_replies(*evidence, range) : RepliesBySeq());
}

Result<nlohmann::json> take_unfence_step(const NodeView& node, UnfenceParameters parameters,
                                         const OperatorName& caller) {
  const std::string step = parameters["step"];
  parameters.erase("step");
  std::map<std::string, std::uint64_t> numbers{
      {"batch", 0}, {"seq", 0}, {"equal_batch", 0}, {"equal_seq", 0}, {"last_batch", 0}};
  for (const auto& [name, value] : parameters) {
    const auto number = parse_decimal<std::uint64_t>(value);
    if (!number || !numbers.contains(name)) return fail(ErrorCode::usage, fmt::format("invalid parameter '{}'", name));
    numbers[name] = *number;
  }

  HistoryBreak range{numbers["equal_batch"], numbers["equal_seq"], numbers["last_batch"]};
  if (step == "requests" && numbers["batch"] != 0)
    range = LOCKSTEP_TRY(break_over(node.env.reactor().blocking_disk(), node.env.config.data, numbers["batch"],
                                    node.log.sealed_index()));
  if (step == "report") return nlohmann::json(report_of(node, numbers["batch"]));
  if (step == "requests") return nlohmann::json(LOCKSTEP_TRY(own_replies(node, range)));
  if (step == "replay") return nlohmann::json(LOCKSTEP_TRY(node.dispute_replay.poll(numbers["seq"])));

  if (range.exists() && range.equal_batch >= range.last_batch)
    return fail(ErrorCode::usage, "the break has no batches");

  if (step == "break" && range.exists() && range.last_batch <= node.log.sealed_index()) {
    // The command plans again after each step, so it finds a new leader by itself.
    const RecordReceipt receipt =
        append_operator_record(node, {caller, RecordKind::history_break, object_bytes(range)});
    if (receipt != RecordReceipt::not_leader)
      log(LogLevel::warning, "admin", "recording a break in the history: {}", range.text());
  } else if (step == "fence" && node.env.is_member() && !node.replica.is_log_only()) {
    node.log.replicator().order_fence(numbers["batch"]);
  } else if (step == "resume") {
    LOCKSTEP_TRY(node.replica.order_unfence(
        range.exists() ? cluster::Fence::Next::propose : cluster::Fence::Next::resume, range, caller));
  } else if (step == "fetch") {
    LOCKSTEP_TRY(node.replica.order_unfence(cluster::Fence::Next::fetch, {}, caller));
  } else {
    return fail(ErrorCode::usage, "invalid step; use `lockstep recover unfence`");
  }
  return nlohmann::json(true);
}

}  // namespace

std::string handle_unfence_request(const NodeView& node, UnfenceParameters parameters, const OperatorName& caller) {
  nlohmann::json page{{"schema", "lockstep.cluster.unfence-step/1"}};
  const auto result = take_unfence_step(node, std::move(parameters), caller);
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

  auto result = plan_unfence(members, source, std::bind_front(&Unfencer::report_at, this));
  if (result)
    result->unreachable = std::move(unreachable);
  else if (!unreachable.empty())
    result.error().message += fmt::format(" ({})", join(unreachable, "; "));
  return result;
}

Result<MemberReport> Unfencer::report_at(const MemberReport& member, std::uint64_t batch) const {
  auto report = ask<MemberReport>(member.address, "report", {{"batch", std::to_string(batch)}});
  if (report) report->address = member.address;
  return report;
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
  other.has_unknown_replies |= plan.source.serves;  // A member saves its replies only when it is fenced.
  other.needed_break = {rival.equal_batch, rival.equal_seq, std::max(plan.source.last_batch, rival.last_batch)};

  // The choice of an earlier epoch also undoes the last break.
  if (const HistoryBreak& last = plan.source.last_break; rival.keeps_state && last.equal_batch < rival.equal_batch)
    other.needed_break = {last.equal_batch, last.equal_seq, other.needed_break.last_batch};
  return doubted(other);
}

Result<DoubtedRequests> Unfencer::omitted(const UnfencePlan& plan, const MemberReport& member) const {
  const UnfenceParameters range =
      parameters_of({std::max(member.equal_batch, member.omitted_by.equal_batch),
                     std::max(member.equal_seq, member.omitted_by.equal_seq), member.served_batch});
  DoubtedRequests released = LOCKSTEP_TRY(ask<DoubtedRequests>(member.address, "requests", range));

  std::map<std::uint64_t, std::string> kept;
  const auto of_source = ask<DoubtedRequests>(plan.source.address, "requests", range);
  if (of_source && plan.source.node != member.node)
    for (const DoubtedRequest& request : of_source->first) kept[request.seq] = request.now;

  for (DoubtedRequest& request : released.first) request.told = std::exchange(request.now, kept[request.seq]);
  return released;
}

Result<DoubtedRequests> Unfencer::requests_from(std::size_t address, std::uint64_t batch) const {
  return ask<DoubtedRequests>(address, "requests", {{"batch", std::to_string(batch)}});
}

Result<void> Unfencer::fence_all(const UnfencePlan& plan, std::uint64_t batch) const {
  for (const MemberReport& member : plan.executing)
    LOCKSTEP_TRY(ask<bool>(member.address, "fence", {{"batch", std::to_string(batch)}}));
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
