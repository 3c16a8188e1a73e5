// SPDX-License-Identifier: Apache-2.0
#include "server/admin/admin_api.hpp"

#include <fmt/format.h>

#include <algorithm>
#include <chrono>
#include <functional>
#include <map>
#include <nlohmann/json.hpp>
#include <ranges>
#include <sstream>
#include <string_view>
#include <thread>
#include <utility>
#include <vector>

#include "base/json_text.hpp"
#include "base/log.hpp"
#include "base/text.hpp"
#include "control_generated.h"
#include "replay/core/actor_hashes.hpp"
#include "replay/core/hash_compare.hpp"
#include "runtime/crash/crash_handler.hpp"
#include "runtime/crash/skip_policy.hpp"
#include "runtime/executor/indexes/stuck_handlers.hpp"
#include "server/admin/block_api.hpp"
#include "server/admin/compact_api.hpp"
#include "server/admin/loss_api.hpp"
#include "server/admin/metrics.hpp"
#include "server/admin/node_status.hpp"
#include "server/admin/operator_record.hpp"
#include "server/admin/unfence_api.hpp"
#include "server/upgrade/upgrade_coordinator.hpp"

namespace lockstep {
namespace {

using ChangeKind = cluster::MembershipRequest::Kind;
using ChangeOutcome = cluster::MembershipReply::Outcome;
using Parameters = std::map<std::string, std::string>;

/// Serves POST /clock/accept: moves cluster time forward to this node's wall clock, and waits for the outcome. `leads`
/// is true on a leader or a standalone node.
std::string handle_clock_accept(ClusterClock& clock, bool leads) {
  constexpr int max_wait_ms = 1500;  // The HTTP server closes the connection after 2 s.
  const auto reply = [](const char* outcome, const std::string& message) {
    return json_text(nlohmann::json{{"schema", "lockstep.clock.accept/1"}, {"outcome", outcome}, {"message", message}});
  };

  if (!leads)
    return reply("rejected",
                 "this node does not assign timestamps; use the leader's admin address, or correct this node's clock "
                 "if it differs from the majority of the members' clocks");

  const std::int64_t ahead_ns = clock.wall_ns() - clock.real_ns();
  const std::int64_t ahead_s = (ahead_ns + 500'000'000) / 1'000'000'000;
  if (ahead_ns < -ClusterClock::tolerance_ns)
    return reply("rejected", fmt::format("this node's clock is {} s behind cluster time, which cannot move backward",
                                         -ahead_ns / 1'000'000'000));
  if (ahead_ns <= ClusterClock::tolerance_ns)
    return reply("done", "cluster time already agrees with this node's clock");

  clock.request_accept();
  for (int ms = 0; ms < max_wait_ms && clock.status().is_accepting; ms += 10)
    std::this_thread::sleep_for(std::chrono::milliseconds(10));
  clock.request_accept(false);
  if (clock.wall_ns() - clock.real_ns() > ClusterClock::tolerance_ns)
    return reply("failed",
                 "cluster time has not moved; check that this node still leads and that its clock does not differ "
                 "from the majority of the members' clocks");
  return reply("done", fmt::format("cluster time moved forward by {} s", ahead_s));
}

cluster::SkipAnswer decide_skip(cluster::Replicator& replicator, Parameters& parameters, const OperatorName& caller) {
  constexpr std::chrono::milliseconds patience(1800);  // The HTTP server closes a connection after two seconds.
  const auto id = InvocationId::parse(parameters["invocation"]);
  const std::string& confirm = parameters["confirm"];
  if (!id || parameters.size() != 2 || (!confirm.empty() && confirm != "yes"))
    return {fail(ErrorCode::usage, "skip takes invocation=BATCH.SHARD.ORDINAL and optionally confirm=yes")};

  auto outcome = replicator.request_skip(*id, !confirm.empty(), caller);
  if (outcome.wait_for(patience) == std::future_status::ready) return outcome.get();
  return {fail(ErrorCode::busy, "the members have not committed the skip yet; run the command again")};
}

/// Asks the cluster to skip a handler call that crashes the program, and waits for the decision. Returns JSON whose
/// `outcome` is "done", "rejected" or "incomplete". If `is_pending`, the same request may succeed after an election.
std::string handle_skip_request(cluster::Replicator& replicator, Parameters parameters, const OperatorName& caller) {
  nlohmann::json page{{"schema", "lockstep.cluster.skip/1"}, {"outcome", "done"}, {"message", ""}};
  const auto [decided, needs_confirmation] = decide_skip(replicator, parameters, caller);
  if (!decided) {
    page["outcome"] = decided.error().code == ErrorCode::usage ? "rejected" : "incomplete";
    page["message"] = decided.error().message;
    page["is_pending"] = decided.error().code == ErrorCode::busy;
    page["needs_confirmation"] = needs_confirmation;
  } else {
    if (decided->history_break.exists()) page["break"] = decided->history_break;
    page["effect"] = effect_of(*decided);
    page["warning"] = remaining_risk_of(*decided);
  }
  return json_text(page);
}

Result<std::uint32_t> start_upgrade(UpgradeAgent& agent, Parameters& parameters, const OperatorName& caller) {
  bool is_valid = true;
  const auto number = [&](const std::string& text) {
    const auto parsed = parse_decimal<std::uint32_t>(text);
    is_valid = is_valid && parsed.has_value();
    return parsed.value_or(0);
  };
  const auto confirmation = parameters.extract("confirm");
  UpgradeRequest request{.attempt = number(parameters["attempt"]),
                         .release = number(parameters["release"]),
                         .is_dry_run = number(parameters["dry_run"]) != 0,
                         .is_confirmed = confirmation && number(confirmation.mapped()) != 0,
                         .max_pause_ms = number(parameters["max_pause_ms"]),
                         .timeout_ms = number(parameters["timeout_ms"]),
                         .plan_wait_ms = 10'000,
                         .ordered_by = caller};
  std::istringstream without(parameters["without"]);
  for (std::string id; std::getline(without, id, ',');) request.without.insert(number(id));
  if (!is_valid || request.attempt == 0 || parameters.size() != 6)
    return fail(
        ErrorCode::usage,
        "/upgrade needs the numeric parameters 'attempt', 'release', 'dry_run', 'max_pause_ms' and 'timeout_ms', "
        "and a comma-separated list of member IDs in 'without'");
  return agent.request(std::move(request));
}

/// Handles POST /upgrade?attempt=ID&release=N&max_pause_ms=MS&timeout_ms=MS&dry_run=0|1&without=ID,ID[&confirm=1],
/// POST /upgrade?proceed=1 and POST /upgrade?cancel=1. Returns JSON whose `error` is empty if the request was accepted.
/// `release` is then the data's release number after the upgrade.
std::string handle_upgrade_request(UpgradeAgent& agent, const ClusterClock& clock, Parameters parameters,
                                   const OperatorName& caller) {
  nlohmann::json page{{"schema", "lockstep.upgrade.request/1"}, {"error", ""}};
  if (parameters.size() == 1 && parameters.contains("cancel"))
    agent.cancel();
  else if (parameters.size() == 1 && parameters.contains("proceed"))
    agent.proceed();
  else if (clock.status().ahead_ns > ClusterClock::tolerance_ns)
    page["error"] =
        "this node's clock is ahead of cluster time, so cluster time could jump when the next release starts; correct "
        "the clock, or run `lockstep recover clock` if it is right";
  else if (const auto started = start_upgrade(agent, parameters, caller); !started)
    page["error"] = started.error().message;
  else
    page["release"] = *started;
  return json_text(page);
}

NodeStatus::Upgrade upgrade_status(const UpgradeAgent& agent, LocalReplica& replica) {
  constexpr const char* phase_names[] = {"idle", "rehearsing", "rehearsed", "migrating", "activating", "abandoned"};
  const auto [progress, pause_ms, expected_save_ms, save_ms] = agent.status();
  const auto saves = std::views::values(save_ms);
  return {.phase = phase_names[static_cast<int>(progress.phase)],
          .has_snapshot = replica.snapshots() != nullptr &&
                          replica.snapshots()->reply().last_index > replica.genesis().frozen_batch,
          .attempt = progress.attempt,
          .term = progress.term,
          .plan = progress.plan,
          .expected_pause_ms = progress.expected_pause_ms,
          .reason = progress.reason,
          .pause_ms = pause_ms,
          .expected_save_ms = expected_save_ms,
          .save_ms = {saves.begin(), saves.end()}};
}

std::string_view outcome_name(ChangeOutcome outcome) {
  constexpr std::string_view names[] = {"waiting", "done", "rejected", "not_leader", "unknown"};
  return names[static_cast<std::size_t>(outcome)];
}

constexpr std::pair<std::string_view, ChangeKind> change_verbs[] = {{"add", ChangeKind::add},
                                                                    {"promote", ChangeKind::promote},
                                                                    {"remove", ChangeKind::remove},
                                                                    {"transfer", ChangeKind::transfer}};

std::string change_page(std::uint64_t request_id, const cluster::MembershipReply& reply) {
  return json_text(nlohmann::json{{"schema", "lockstep.cluster.change/1"},
                                  {"change", request_id},
                                  {"outcome", outcome_name(reply.outcome)},
                                  {"message", reply.message},
                                  {"leader", reply.leader},
                                  {"batch", reply.index}});
}

Result<consensus::NodeId> parse_node_id(const Parameters& parameters, const std::string& name, bool may_be_missing) {
  const auto found = parameters.find(name);
  if (found == parameters.end() && may_be_missing) return 0;
  const auto node = found == parameters.end() ? std::nullopt : parse_decimal<std::uint32_t>(found->second);
  if (!node || *node == 0 || *node > 63)
    return fail(ErrorCode::usage, fmt::format("{} must be a member ID from 1 to 63", name));
  return *node;
}

constexpr const char* role_names[] = {"follower", "candidate", "leader"};
constexpr const char* member_role_names[] = {"learner", "voter", "spare"};
constexpr const char* catch_up_names[] = {"none", "running", "aborted", "finished"};

std::vector<NodeStatus::Member> members_of(const cluster::MembershipView& view, const cluster::MemberHealth& health,
                                           const MemberDirectory& directory, consensus::NodeId self) {
  std::vector<NodeStatus::Member> members;
  for (const auto& [known, progress, is_connected, differs_at] : view) {
    members.push_back({.node = known.id,
                       .address = known.address,
                       .admin = directory.find(known.id).admin,
                       .role = member_role_names[static_cast<std::size_t>(known.role)],
                       .connected = known.id != self ? std::optional(is_connected) : std::nullopt,
                       .clock_alarm = is_connected && health.has_wrong_clock(known.id),
                       .diverged_at = differs_at,
                       .behind = health.is_behind(known.id)});
    if (!progress) continue;
    members.back().durable_batch = progress->match_index;
    members.back().catch_up = catch_up_names[static_cast<std::size_t>(progress->catch_up)];
  }
  return members;
}

NodeStatus::Cluster cluster_status(const NodeView& node) {
  const NodeConfig& config = node.env.config;
  cluster::ClusterServices& member = node.log.member();
  const cluster::Replicator& replicator = *member.replicator();
  const consensus::Status raft = node.member_status();
  const bool is_stale = node.is_status_stale();

  NodeStatus::Cluster status{
      .node = member.self(),
      .name = config.cluster_node != 0 ? config.cluster_name : node.replica.identity().cluster_id.hex(),
      .build = cluster::own_build().text(),
      .encrypted = !config.cluster_certificate.empty(),
      .peers = config.cluster_node != 0 ? member.endpoint().text() : "",
      .role = role_names[static_cast<std::size_t>(raft.role)],
      .term = raft.term,
      .leader = raft.leader,
      .stale = is_stale,
      .lost_batches = replicator.health().has_lost_batches,
      .accepts_requests = !is_stale && member.leadership().sequencing.load(std::memory_order_relaxed),
      .last_batch = raft.last_index,
      .last_term = raft.last_term,
      .durable_batch = raft.durable_index,
      .committed_batch = raft.commit_index,
      .applied_batch = raft.applied_index,
      .recovering = raft.recovering,
      .resumed_after_batch = replicator.health().resumed_after_index,
      .installing = raft.installing,
      .transferring_to = raft.transferring_to,
      .disk_full = replicator.lacks_space(),
      .members = members_of(replicator.members(), replicator.health(), member.leadership().members, member.self()),
      .admin_members = admin_members_of(config)};

  if (const auto fetching = replicator.fetching())
    status.fetching = NodeStatus::Fetch{fetching->index, fetching->bytes, fetching->total_bytes};
  return status;
}

NodeStatus::StuckCall status_of(const Application& application, const StuckHandler& stuck) {
  using enum StuckHandler::Kind;
  const char* const type = application.actor(stuck.actor.type)->name;
  const char* const outcome_handler = stuck.call_failure == TrapKind::none ? "answered" : "failed";
  return {.id = fmt::format("{}#{}", detail::actor_name(type, stuck.actor), std::to_underlying(stuck.id)),
          .actor_type = type,
          .request = stuck.kind == upgrade ? "" : application.message_name(stuck.message_type),
          .handler = stuck.kind == call    ? outcome_handler
                     : stuck.kind == timer ? "on"
                                           : "upgraded",
          .trap = std::string(trap_name(stuck.trap)),
          .attempts = stuck.attempts};
}

const char* noun_of(const StuckHandler& stuck) {
  constexpr const char* nouns[] = {"call", "timer", "upgrade"};
  return nouns[std::to_underlying(stuck.kind)];
}

std::string alert_of(const StuckHandler& stuck, const NodeStatus::StuckCall& status) {
  const std::string name = status.id
                               ? fmt::format("{} {}", noun_of(stuck), *status.id)
                               : fmt::format("{} {} of {}", stuck.kind == StuckHandler::Kind::upgrade ? "the" : "a",
                                             noun_of(stuck), status.actor_type);
  if (stuck.kind == StuckHandler::Kind::upgrade)
    return fmt::format(
        "{} is stuck: upgraded() trapped with {}, so the actor takes no messages; ship a release that fixes the "
        "handler, or see `lockstep recover resolve --help`",
        name, status.trap);
  if (stuck.trap == TrapKind::in_doubt)
    return fmt::format(
        "{} is in doubt: find out whether the other group has committed its {}, and run `lockstep recover resolve` "
        "with --abandon if it has, or else with --fail",
        name, status.request);
  return fmt::format(
      "{} is stuck: {}() for {} trapped with {} in {}; remove the cause, or see `lockstep recover resolve --help`",
      name, status.handler, status.request, status.trap, pluralize(status.attempts, "attempt"));
}

void add_stuck_handlers(const NodeView& node, bool has_details, NodeStatus& status) {
  constexpr std::size_t max_listed = 100, max_alerts = 5;
  Execution& execution = node.replica.execution();
  NodeStatus::StuckCalls stuck{.count = execution.stuck_handlers()};
  for (std::uint32_t i = 0; i < execution.executors(); ++i) {
    const StuckHandlers& handlers = execution.host(i).stuck_handlers();
    stuck.timers += handlers.count(StuckHandler::Kind::timer);
    stuck.upgrades += handlers.count(StuckHandler::Kind::upgrade);
    for (const StuckHandler& handler : handlers.list(max_listed - stuck.first.size())) {
      NodeStatus::StuckCall& listed = stuck.first.emplace_back(status_of(node.env.application, handler));
      if (!has_details) listed.id.reset();
      if (stuck.first.size() <= max_alerts) status.alerts.push_back(alert_of(handler, listed));
    }
  }

  if (stuck.first.empty()) return;
  if (stuck.count > max_alerts)
    status.alerts.push_back(fmt::format("{} {} are stuck in total; /status lists more of them", stuck.count,
                                        stuck.timers + stuck.upgrades == 0 ? "calls" : "handlers"));
  status.stuck_calls = std::move(stuck);
}

void add_stopped_links(Execution& execution, NodeStatus& status) {
  for (std::uint32_t i = 0; i < execution.executors(); ++i) {
    for (const std::string& group : execution.host(i).stopped_links()) {
      status.stopped_links.push_back(group);
      status.alerts.push_back(fmt::format(
          "the link to {} has stopped, because the groups disagree about their calls; run `lockstep cluster link` "
          "with --resume",
          group));
    }
  }
}

/// Journals an operator's decision about a StuckHandler, and waits for it to end.
Result<void> resolve_call(const NodeView& node, Parameters& parameters, const OperatorName& caller) {
  const std::string& id = parameters["call"];
  const std::size_t mark = id.rfind('#');
  const auto path = parse_actor_path(node.env.application.manifest(), id.substr(0, mark));
  const auto number = parse_decimal<std::uint64_t>(id.substr(mark + 1));
  const auto* const resolution =
      std::ranges::find(control::EnumValuesResolution(), parameters["resolution"], control::EnumNameResolution);
  if (!path || !path->field.empty() || mark == std::string::npos || !number)
    return fail(ErrorCode::usage,
                fmt::format("invalid call '{}'; copy ACTOR/KEY#NUMBER from `lockstep cluster status`", id));
  if (resolution == std::end(control::EnumValuesResolution()) || parameters.size() != 2)
    return fail(ErrorCode::usage, "resolve takes call=ID and resolution=retry, abandon, discard or fail");

  const auto not_leader = [&] { return fail(ErrorCode::busy, node.not_leader_text()); };
  if (!node.accepts_records()) return not_leader();

  const Address& actor = path->actor;
  const HostHandle host = node.replica.execution().host(node.replica.execution().owner(actor));
  const StuckHandlers& stuck = host.stuck_handlers();
  const TimerId timer{*number};
  const std::optional<StuckHandler> found = stuck.find(actor, timer);
  if (!found) return fail(ErrorCode::usage, fmt::format("{} is not stuck; it may have ended by itself", id));

  const bool is_for_calls = *resolution == control::Resolution::abandon || *resolution == control::Resolution::fail;
  if (found->kind != StuckHandler::Kind::call && is_for_calls)
    return fail(ErrorCode::usage, fmt::format("{} {} is not a call; use --retry or --discard", noun_of(*found), id));
  const bool is_in_doubt = found->call_failure == TrapKind::in_doubt;
  if (*resolution == (is_in_doubt ? control::Resolution::retry : control::Resolution::fail))
    return fail(ErrorCode::usage,
                fmt::format("call {} is {}", id,
                            is_in_doubt ? "in doubt; use --abandon if the callee has committed, or else --fail"
                                        : "not in doubt, so --fail cannot change its outcome"));
  if (actor.type == detail::link_type && *resolution == control::Resolution::discard)
    return fail(
        ErrorCode::usage,
        fmt::format("call {} cannot be discarded, because another group awaits its outcome; remove the cause", id));

  // A retry of upgraded() leaves the list before that handler runs, and returns to it if the handler fails again.
  const bool is_queued = found->kind == StuckHandler::Kind::upgrade && *resolution == control::Resolution::retry;
  const auto has_ended = [&] {
    return !stuck.find(actor, timer) && (!is_queued || (host.queued_upgrades() == 0 && !stuck.find(actor, timer)));
  };

  flatbuffers::FlatBufferBuilder fbb;
  fbb.Finish(control::CreateResolve(fbb, *number, *resolution));
  const auto payload = std::as_bytes(std::span(fbb.GetBufferPointer(), fbb.GetSize()));
  const RecordReceipt receipt = append_operator_record(node, {caller, RecordKind::resolve, payload, actor}, has_ended);
  if (receipt == RecordReceipt::not_leader) return not_leader();
  log(LogLevel::info, "admin", "operator {} resolves {} {} with {}", caller.text(), noun_of(*found), id,
      parameters["resolution"]);
  if (receipt == RecordReceipt::done) return {};

  const std::optional<StuckHandler> still = stuck.find(actor, timer);
  if (!still && !is_queued) return {};
  if (!still)
    return fail(
        ErrorCode::incomplete,
        fmt::format("upgrade {} is queued again, among others; see `lockstep cluster status` for the result", id));
  const NodeStatus::StuckCall status = status_of(node.env.application, *still);
  return fail(ErrorCode::incomplete, fmt::format("{} {} is still stuck: {}() trapped with {}; see the node's log",
                                                 noun_of(*still), id, status.handler, status.trap));
}

std::vector<Bans::ActiveBan> active_bans(const NodeView& node) {
  return node.replica.execution().bans().active(node.log.clock().wall_ns());
}

/// In the order of Bans::Cause.
constexpr struct {
  const char* name;
  const char* text;
} ban_causes[] = {{"crash", "crashed the program"},
                  {"leak", "keeps leaking memory in traps"},
                  {"rebuilds", "keeps causing slow rebuilds of a hosted object"}};

std::string describe_ban(const Application& application, const Bans::ActiveBan& ban, bool has_details) {
  const auto [actor_type, message_type] =
      std::visit([](const auto& each) { return std::pair(each.actor_type, each.message_type); }, ban.target);
  const ActorType* const actor = application.actor(actor_type);
  std::string scope = "for all users";
  if (const auto* const request = std::get_if<Skip::Request>(&ban.target))
    scope = has_details ? fmt::format("for principal {}", request->principal) : "for one principal";
  const auto* const handler = std::get_if<HandlerBan>(&ban.target);
  if (handler != nullptr)
    scope = handler->is_of_one_actor() ? "on one actor"
            : handler->first_key == 0  ? "on all actors"
                                       : "on all users' actors";
  const bool is_of_outcome = handler != nullptr && handler->kinds == delivery_kinds::outcome;

  return fmt::format("{}{} to {} is banned {} for another {} s, because it {}", is_of_outcome ? "the outcome of " : "",
                     application.message_name(message_type), actor != nullptr ? actor->name : "?", scope,
                     ban.left_ns / 1'000'000'000 + 1, ban_causes[std::to_underlying(ban.cause)].text);
}

void add_skips_and_bans(const NodeView& node, bool has_details, NodeStatus& status) {
  for (const Skip& skip : node.replica.recent_skips()) {
    status.skips.push_back(describe_skip(node.env.application, skip, has_details));
    status.alerts.push_back(status.skips.back());
  }

  for (const auto& ban : active_bans(node)) {
    const NodeStatus::Ban listed{ban.invocation.text(), describe_ban(node.env.application, ban, has_details),
                                 ban_causes[std::to_underlying(ban.cause)].name};
    status.bans.push_back(listed);
    status.alerts.push_back(
        fmt::format("{}; to end the ban, run `lockstep recover unban {}`", listed.description, listed.invocation));
  }
}

/// Journals an operator's decision to end a ban, and waits for it to take effect.
Result<void> end_ban(const NodeView& node, Parameters& parameters, const OperatorName& caller) {
  const auto cause = InvocationId::parse(parameters["invocation"]);
  if (!cause || parameters.size() != 1)
    return fail(ErrorCode::usage, "invalid invocation; copy BATCH.SHARD.ORDINAL from `lockstep cluster status`");
  if (!node.accepts_records()) return fail(ErrorCode::busy, node.not_leader_text());
  const auto is_banned = [&] {
    return std::ranges::count(active_bans(node), *cause, &Bans::ActiveBan::invocation) != 0;
  };
  if (!is_banned())
    return fail(
        ErrorCode::usage,
        fmt::format("invocation {} has no ban; `lockstep cluster status` lists the current ones", cause->text()));

  const RecordReceipt receipt =
      append_operator_record(node, {caller, RecordKind::unban, object_bytes(*cause)}, [&] { return !is_banned(); });
  if (receipt == RecordReceipt::not_leader) return fail(ErrorCode::busy, node.not_leader_text());
  log(LogLevel::info, "admin", "operator {} ends the ban of invocation {}", caller.text(), cause->text());
  if (receipt == RecordReceipt::pending)
    return fail(ErrorCode::incomplete, "the ban has not ended yet; run the command again");
  return {};
}

/// Handles the verbs "resolve" and "unban".
std::string handle_decision(const NodeView& node, const std::string& verb, Parameters parameters,
                            const OperatorName& caller) {
  nlohmann::json page{{"schema", fmt::format("lockstep.cluster.{}/1", verb)}, {"outcome", "done"}, {"message", ""}};
  const auto resolved = verb == "unban" ? end_ban(node, parameters, caller) : resolve_call(node, parameters, caller);
  if (!resolved) {
    const ErrorCode code = resolved.error().code;
    page["outcome"] = code == ErrorCode::usage ? "rejected" : code == ErrorCode::busy ? "not_leader" : "incomplete";
    page["message"] = resolved.error().message;
  }
  return json_text(page);
}

/// Adds up what the threads have published. Omits a resource that only anonymous clients hold.
NodeStatus::Holders largest_holders(const NodeView& node) {
  std::map<std::string, std::map<Principal, std::uint64_t>> totals;
  const auto add = [&](const char* resource, const LargestHolders& holders) {
    const HolderRanking ranking = holders.read();
    for (const Holding& each : ranking.largest()) totals[resource][each.principal] += each.amount;
  };
  for (const auto& perimeter : node.perimeters) {
    add("connections", perimeter->metrics().connection_holders);
    add("subscriptions", perimeter->metrics().subscription_holders);
  }
  add("sessions", node.log.sequencer().session_holders());
  for (std::uint32_t i = 0; i < node.env.layout.executors(); ++i)
    add("reply_bytes", node.replica.execution().executor(i).reply_holders());
  NodeStatus::Holders holders;
  for (const auto& [resource, amounts] : totals) {
    if (amounts.size() == amounts.count(anonymous)) continue;
    HolderRanking ranking;
    for (const auto& [principal, amount] : amounts) ranking.add({principal, amount});
    for (const Holding& each : ranking.largest())
      holders[resource].push_back({std::to_string(each.principal), each.amount});
  }
  return holders;
}

std::string status_page(const NodeView& node, bool has_details) {
  const NodeConfig& config = node.env.config;
  const ClockStatus clock = node.log.clock().status();
  const Symptoms symptoms = node.health.symptoms();

  NodeStatus status{
      .data = config.data,
      .replica = node.replica.identity().node_id(),
      .incarnation = node.replica.identity().incarnation,
      .release = node.replica.genesis().release,
      .durability = std::string(durability_name(config.durability)),
      .io = std::string(node.env.reactor().backend()),
      .sqpoll_cpu = config.sqpoll_cpu,
      .registered_buffers = node.log.has_registered_buffers(),
      .perimeters = config.perimeters,
      .executors = node.env.layout.executors(),
      .threads = node.env.layout.is_shared() ? "shared" : "dedicated",
      .listen = node.endpoints[ClientPort::native].text(),
      .ipc = config.ipc,
      .http = node.endpoints[ClientPort::http].port == 0 ? "" : node.endpoints[ClientPort::http].text(),
      .resp = node.endpoints[ClientPort::resp].port == 0 ? "" : node.endpoints[ClientPort::resp].text(),
      .batch_sealed = node.log.sealed_index(),
      .batch_executed = node.executed_batch(),
      .conditions = symptoms,
      .rescue_directory =
          symptoms.has(Condition::files_gone) ? std::optional(rescue_directory_of(config.data)) : std::nullopt,
      .stalled = node.health.is_stalled(),
      .failed = symptoms.has(Condition::failed),
      .disk_full = node.log.lacks_space(),
      .memory_full = node.replica.memory().is_full(),
      .journal_corrupt = node.log.is_journal_damaged(),
      .clock = {clock.alarm, clock.is_measured ? std::optional(clock.ahead_ns / 1'000'000) : std::nullopt},
      .cluster = cluster_status(node),
      .upgrade = upgrade_status(node.upgrades, node.replica)};

  if (status.failed) status.failure = node.log.failure().message;
  if (const auto& fence = node.replica.fence()) status.fenced = NodeStatus::Fence{fence->batch, fence->text()};
  if (const HistoryBreak last = node.replica.execution().snapshots()->last_break(); last.exists())
    status.last_break = last;

  const auto describe = [&](const auto& crash) {
    return fmt::to_string(describe_invocation(node.env.application, crash.invocation, has_details, crash.string_key));
  };
  if (const auto& poison = node.replica.halted_before()) {
    const Skip skip = node.replica.expected_skip();
    status.halted = NodeStatus::Halt{poison->invocation.id.text(),
                                     describe(*poison),
                                     poison->count,
                                     poison->source.text(),
                                     std::string(effect_of(skip)),
                                     std::string(remaining_risk_of(skip))};
  }

  add_stuck_handlers(node, has_details, status);
  if (const std::uint64_t queued = node.replica.execution().queued_upgrades(); queued != 0)
    status.waiting_actors = queued;
  add_stopped_links(node.replica.execution(), status);
  add_skips_and_bans(node, has_details, status);
  status.losses = describe_losses(node, has_details);

  // The reason may quote an exception or the output of the migration process.
  std::string& reason = status.upgrade->reason;
  const bool may_quote = !reason.empty() && reason != unconfirmed_access_reason && reason != changed_leader_reason;
  status.redacted = !has_details && (status.halted || !status.alerts.empty() || !status.losses.empty() || may_quote);
  status.holders = largest_holders(node);
  status.redacted |= !has_details && !status.holders.empty();
  if (!has_details) status.holders.clear();
  if (!has_details && may_quote) reason = "the reason is in the leader's log, and in /status for the role 'read'";
  return encode_status(status);
}

std::string hash_page(const NodeView& node) {
  const HashOrigin origin{node.replica.identity().cluster_id, node.replica.genesis().application,
                          settings_digest(node.replica.genesis())};
  return encode_hash_response({origin, node.replica.checkpoints().recent()});
}

std::string snapshot_page(const NodeView& node, bool saves_objects, bool request) {
  SnapshotAgent* const snapshots = node.replica.snapshots();
  nlohmann::json page{{"schema", "lockstep.snapshot/1"}, {"data", node.env.config.data}};
  if (node.log.directory().are_files_gone()) {
    page["failure"] = "cannot take a snapshot in the data directory, which is gone; name another directory with --to";
    return json_text(page);
  }
  if (snapshots == nullptr) {
    page["failure"] = node.replica.fence()
                          ? "cannot take a snapshot: the member is fenced, because its state has diverged"
                          : "cannot take a snapshot: the node has stopped executing, because a handler crashes";
    return json_text(page);
  }
  if (request) page["requested"] = snapshots->request_snapshot(saves_objects);
  const SnapshotAgent::Reply reply = snapshots->reply();
  page["done"] = reply.done;
  page["batch"] = reply.last_index;
  page["failure"] = reply.failure;
  return json_text(page);
}

HttpResponse answer_backup_request(BackupSource& source, const HttpRequest& request) {
  Result<std::string> body = source.answer(request.path, {request.query.begin(), request.query.end()});
  if (!body) return {body.error().code == ErrorCode::usage ? 400U : 503U, body.error().message + '\n'};
  return {200, std::move(*body), request.path == "/backup" ? "application/json" : "application/octet-stream"};
}

}  // namespace

std::uint64_t NodeView::executed_batch() const {
  return replica.fence() ? replica.fence()->batch : replica.execution().pool().executed_by_all();
}

bool NodeView::is_status_stale() const {
  return !log.replicator().has_withdrawn() && log.replicator().health().is_stale(env.clock.steady_ns());
}

std::string NodeView::not_leader_text() const {
  const consensus::NodeId self = log.member().self();
  const consensus::NodeId leader = member_status().leader;
  const Condition cause = health.outage().load(std::memory_order_relaxed).cause;
  if ((leader == 0 || leader == self) && cause != Condition::no_leader)
    return fmt::format("node {}: {}", self, row_of(cause).client_error);
  if (leader == 0) return fmt::format("node {} is not the leader, and no leader is known", self);
  if (leader == self) return fmt::format("node {} is the leader, but does not accept requests now", self);
  const std::string address = log.member().leadership().members.find(leader).native;
  return fmt::format("node {} is not the leader; use the admin address of node {}{}", self, leader,
                     address.empty() ? "" : " (client address " + address + ")");
}

consensus::Status NodeView::member_status() const {
  consensus::Status raft = log.replicator().status();
  if (replica.is_log_only()) raft.applied_index = executed_batch();
  if (log.replicator().has_withdrawn()) {
    raft.role = consensus::Role::follower;
    raft.leader = 0;
    raft.applied_index = executed_batch();
  }
  return raft;
}

AdminHandlers make_admin_handlers(const NodeView& node) {
  cluster::ClusterServices& member = node.log.member();
  return {.metrics = [node] { return prometheus_text(node_samples(node)); },
          .status = std::bind_front(status_page, node),
          .hash = std::bind_front(hash_page, node),
          .snapshot = std::bind_front(snapshot_page, node, /*saves_objects=*/false),
          .cluster =
              [node, &member](const std::string& verb, const Parameters& parameters, const OperatorName& caller) {
                if (verb == "unfence") return handle_unfence_request(node, parameters, caller);
                if (verb == "block" || verb == "unblock") return handle_block_request(node, verb, parameters, caller);
                if (verb == "compact") return handle_compact_request(node, parameters, caller);
                if (verb == "save") return node.rescue.handle_request(parameters);
                if (verb == "dismiss") return handle_dismiss_request(node, parameters, caller);
                if (verb == "blocked") return blocked_page(node);
                if (verb == "resolve" || verb == "unban") return handle_decision(node, verb, parameters, caller);
                if (verb == "skip") return handle_skip_request(*member.replicator(), parameters, caller);
                if (node.log.replicator().has_withdrawn())
                  return change_page(0, {ChangeOutcome::not_leader, "this node's files are gone", 0, 0});
                return handle_membership_request(member.changer(), verb, parameters, caller);
              },
          .actor_hashes =
              [data = node.env.config.data](std::uint64_t after, std::uint64_t last) {
                return encode_actor_hashes(read_actor_hashes(data, {after, last}));
              },
          .health = [node] { return node.health.symptoms(); },
          .accept_clock =
              [node, &member] {
                return handle_clock_accept(node.log.clock(),
                                           member.leadership().sequencing.load(std::memory_order_relaxed));
              },
          .upgrade = std::bind_front(handle_upgrade_request, std::ref(node.upgrades), std::cref(node.log.clock())),
          .backup = std::bind_front(answer_backup_request, std::ref(node.backup)),
          .traffic = [node] { return node.health.traffic().json(); },
          .saved_snapshot = [node] { return snapshot_page(node, /*saves_objects=*/true, /*request=*/true); }};
}

Result<cluster::MembershipRequest> read_membership_request(const std::string& verb, const Parameters& parameters) {
  const auto* const known = std::ranges::find(change_verbs, verb, &std::pair<std::string_view, ChangeKind>::first);
  if (known == std::end(change_verbs))
    return fail(ErrorCode::usage, fmt::format("unknown operation '{}'; use add, promote, remove or transfer", verb));
  cluster::MembershipRequest request;
  request.kind = known->second;
  const bool is_transfer = request.kind == ChangeKind::transfer;
  for (const auto& [name, value] : parameters) {
    const bool fits = name == (is_transfer ? "to" : "node") || (name == "address" && request.kind == ChangeKind::add) ||
                      (name == "below_three" && request.kind == ChangeKind::remove);
    if (!fits) return fail(ErrorCode::usage, fmt::format("{} takes no parameter '{}'", verb, name));
  }
  request.node = LOCKSTEP_TRY(parse_node_id(parameters, is_transfer ? "to" : "node", is_transfer));
  if (const auto address = parameters.find("address"); address != parameters.end()) request.address = address->second;
  if (const auto forced = parameters.find("below_three"); forced != parameters.end()) {
    if (forced->second != "yes") return fail(ErrorCode::usage, "below_three must be 'yes'");
    request.below_three = true;
  }
  return request;
}

std::string handle_membership_request(cluster::MembershipChanger& changer, const std::string& verb,
                                      const Parameters& parameters, const OperatorName& caller) {
  constexpr int max_wait_ms = 1000;  // The HTTP server closes the connection after 2 s.
  const auto reject = [](std::string why) { return change_page(0, {ChangeOutcome::rejected, std::move(why), 0, 0}); };
  if (verb.empty()) {
    const std::uint64_t last = changer.last();
    return change_page(last, changer.reply(last).value_or(cluster::MembershipReply{}));
  }
  auto request = read_membership_request(verb, parameters);
  if (!request) return reject(request.error().message);
  request->ordered_by = caller;
  const auto request_id = changer.post(std::move(*request));
  if (!request_id) return reject(request_id.error().message);
  constexpr int step_ms = 5;
  for (int waited_ms = 0; waited_ms < max_wait_ms; waited_ms += step_ms) {
    const auto reply = changer.reply(*request_id);
    if (!reply || reply->outcome != ChangeOutcome::waiting) break;
    std::this_thread::sleep_for(std::chrono::milliseconds(step_ms));
  }
  return change_page(*request_id, changer.reply(*request_id)
                                      .value_or(cluster::MembershipReply{
                                          ChangeOutcome::unknown,
                                          "a newer change overwrote this result; check 'cluster status'", 0, 0}));
}

}  // namespace lockstep
