// SPDX-License-Identifier: Apache-2.0
#include "server/admin/admin_api.hpp"

#include <fmt/format.h>

#include <algorithm>
#include <chrono>
#include <functional>
#include <nlohmann/json.hpp>
#include <sstream>
#include <string_view>
#include <thread>
#include <utility>
#include <vector>

#include "base/decimal.hpp"
#include "base/json_text.hpp"
#include "replay/core/actor_hashes.hpp"
#include "replay/core/hash_compare.hpp"
#include "server/admin/metrics.hpp"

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

Result<void> decide_skip(cluster::Replicator& replicator, Parameters& parameters) {
  constexpr std::chrono::milliseconds patience(1800);  // The HTTP server closes a connection after two seconds.
  const auto id = InvocationId::parse(parameters["invocation"]);
  const std::string& ignore = parameters["ignore_unreachable"];
  if (!id || parameters.size() != 2 || (!ignore.empty() && ignore != "yes"))
    return fail(ErrorCode::usage, "skip takes invocation=BATCH.SHARD.ORDINAL and optionally ignore_unreachable=yes");
  auto outcome = replicator.request_skip(*id, !ignore.empty());
  if (outcome.wait_for(patience) == std::future_status::ready) return outcome.get();
  return fail(ErrorCode::incomplete, "the cluster has not yet agreed to skip this invocation; run the command again");
}

/// Asks the cluster to skip a handler call that crashes the program, and waits for the decision. Returns JSON whose
/// `outcome` is "done", "rejected" or "incomplete".
std::string handle_skip_request(cluster::Replicator& replicator, Parameters parameters) {
  nlohmann::json page{{"schema", "lockstep.cluster.skip/1"}, {"outcome", "done"}, {"message", ""}};
  if (const auto decided = decide_skip(replicator, parameters); !decided) {
    page["outcome"] = decided.error().code == ErrorCode::usage ? "rejected" : "incomplete";
    page["message"] = decided.error().message;
  }
  return json_text(page);
}

Result<void> start_upgrade(UpgradeAgent& agent, Parameters& parameters) {
  bool is_valid = true;
  const auto number = [&](const std::string& text) {
    const auto parsed = parse_decimal<std::uint32_t>(text);
    is_valid = is_valid && parsed.has_value();
    return parsed.value_or(0);
  };
  UpgradeRequest request{.attempt = number(parameters["attempt"]),
                         .release = number(parameters["release"]),
                         .is_dry_run = number(parameters["dry_run"]) != 0,
                         .max_pause_ms = number(parameters["max_pause_ms"]),
                         .timeout_ms = number(parameters["timeout_ms"])};
  std::istringstream without(parameters["without"]);
  for (std::string id; std::getline(without, id, ',');) request.without.insert(number(id));
  if (!is_valid || request.attempt == 0 || parameters.size() != 6)
    return fail(
        ErrorCode::usage,
        "/upgrade needs the numeric parameters 'attempt', 'release', 'dry_run', 'max_pause_ms' and 'timeout_ms', "
        "and a comma-separated list of member IDs in 'without'");
  return agent.request(std::move(request));
}

/// Handles POST /upgrade?attempt=ID&release=N&max_pause_ms=MS&timeout_ms=MS&dry_run=0|1&without=ID,ID and
/// POST /upgrade?cancel=1. Returns JSON whose `error` is empty if the request was accepted.
std::string handle_upgrade_request(UpgradeAgent& agent, const ClusterClock& clock, Parameters parameters) {
  nlohmann::json page{{"schema", "lockstep.upgrade.request/1"}, {"error", ""}};
  if (parameters.size() == 1 && parameters.contains("cancel"))
    agent.cancel();
  else if (clock.status().ahead_ns > ClusterClock::tolerance_ns)
    page["error"] =
        "this node's clock is ahead of cluster time, so cluster time could jump when the next release starts; correct "
        "the clock, or run `lockstep clock accept` if it is right";
  else if (const auto started = start_upgrade(agent, parameters); !started)
    page["error"] = started.error().message;
  return json_text(page);
}

/// Returns the `upgrade` object of /status.
nlohmann::json upgrade_json(const UpgradeAgent& agent, StateMachine& state) {
  constexpr const char* phase_names[] = {"idle", "rehearsing", "rehearsed", "migrating", "activating", "abandoned"};
  const auto [progress, pause_ms] = agent.status();
  nlohmann::json page{{"phase", phase_names[static_cast<int>(progress.phase)]}};
  if (state.snapshots() != nullptr)
    page["has_snapshot"] = state.snapshots()->reply().last_index > state.genesis().frozen_batch;
  if (pause_ms) page["pause_ms"] = *pause_ms;
  if (progress.phase == UpgradePhase::idle) return page;
  page["attempt"] = progress.attempt;
  page["term"] = progress.term;
  page["plan"] = progress.plan;
  page["expected_pause_ms"] = progress.expected_pause_ms;
  page["reason"] = progress.reason;
  return page;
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

constexpr std::string_view role_names[] = {"follower", "candidate", "leader"};
constexpr std::string_view member_role_names[] = {"learner", "voter", "spare"};
constexpr std::string_view catch_up_names[] = {"none", "running", "aborted", "finished"};

nlohmann::json members_of(const cluster::MembershipView& view, const cluster::MemberHealth& health,
                          consensus::NodeId self) {
  nlohmann::json members = nlohmann::json::array();
  for (const auto& [known, progress, is_connected, differs_at] : view) {
    nlohmann::json entry{{"node", known.id},
                         {"address", known.address},
                         {"role", member_role_names[static_cast<std::size_t>(known.role)]}};
    if (known.id != self) entry["connected"] = is_connected;
    if (is_connected && health.has_wrong_clock(known.id)) entry["clock_alarm"] = true;
    if (health.is_behind(known.id)) entry["behind"] = true;
    if (differs_at != 0) entry["diverged_at"] = differs_at;
    if (progress) {
      entry["durable_batch"] = progress->match_index;
      entry["catch_up"] = catch_up_names[static_cast<std::size_t>(progress->catch_up)];
    }
    members.push_back(std::move(entry));
  }
  return members;
}

nlohmann::json cluster_json(const NodeConfig& config, const ClusterId& id, cluster::ClusterServices& member,
                            const consensus::Status& status, bool is_stale) {
  const cluster::Replicator& replicator = *member.replicator();
  nlohmann::json page{{"node", member.self()},
                      {"name", config.cluster_node != 0 ? config.cluster_name : id.hex()},
                      {"build", cluster::own_build().text()},
                      {"encrypted", !config.cluster_certificate.empty()},
                      {"peers", config.cluster_node != 0 ? member.endpoint().text() : ""},
                      {"role", role_names[static_cast<std::size_t>(status.role)]},
                      {"term", status.term},
                      {"leader", status.leader},
                      {"stale", is_stale},
                      {"lost_batches", replicator.health().has_lost_batches},
                      {"accepts_requests", !is_stale && member.leadership().sequencing.load(std::memory_order_relaxed)},
                      {"last_batch", status.last_index},
                      {"durable_batch", status.durable_index},
                      {"committed_batch", status.commit_index},
                      {"applied_batch", status.applied_index},
                      {"recovering", status.recovering},
                      {"installing", status.installing},
                      {"transferring_to", status.transferring_to},
                      {"disk_full", replicator.lacks_space()},
                      {"members", members_of(replicator.members(), replicator.health(), member.self())}};
  if (const auto fetching = replicator.fetching())
    page["fetching"] = {{"batch", fetching->index}, {"bytes", fetching->bytes}, {"total_bytes", fetching->total_bytes}};
  return page;
}

std::string status_page(const NodeView& node) {
  nlohmann::json page{{"schema", "lockstep.status/1"},
                      {"data", node.env.config.data},
                      {"replica", node.state.identity().node_id()},
                      {"incarnation", node.state.identity().incarnation},
                      {"durability", durability_name(node.env.config.durability)},
                      {"io", node.env.reactor().backend()},
                      {"ipc", node.env.config.ipc},
                      {"sqpoll_cpu", node.env.config.sqpoll_cpu},
                      {"registered_buffers", node.log.has_registered_buffers()},
                      {"perimeters", node.env.config.perimeters},
                      {"executors", node.env.layout.executors()},
                      {"threads", node.env.layout.is_shared() ? "shared" : "dedicated"},
                      {"listen", node.native.text()},
                      {"resp", node.resp.port == 0 ? "" : node.resp.text()},
                      {"http", node.http.port == 0 ? "" : node.http.text()},
                      {"batch_sealed", node.log.sealed_index()},
                      {"batch_executed", node.executed_batch()},
                      {"failed", node.log.failed()}};
  const ClockStatus clock = node.log.clock().status();
  page["clock"] = {{"alarm", clock.alarm}, {"offset_ms", clock.ahead_ns / 1'000'000}};
  const Health health = node.health.health();
  page["live"] = health.is_live();
  page["ready"] = health.is_ready();
  if (!health.is_ready()) page["not_ready"] = health.not_ready;
  page["release"] = node.state.genesis().release;
  page["upgrade"] = upgrade_json(node.upgrades, node.state);
  if (node.log.failed()) page["failure"] = node.log.failure().message;
  page["cluster"] = cluster_json(node.env.config, node.state.identity().cluster_id, node.log.member(),
                                 node.member_status(), node.is_status_stale());
  page["disk_full"] = node.log.lacks_space();
  if (const auto& fence = node.state.fence()) page["fenced"] = {{"at_batch", fence->batch}};
  if (const auto& poison = node.state.halted_before())
    page["halted"] = {{"invocation", poison->invocation.id.text()},
                      {"description", fmt::to_string(describe_invocation(node.env.application, poison->invocation))},
                      {"crashes", poison->count}};
  return json_text(page);
}

std::string hash_page(const NodeView& node) {
  const HashOrigin origin{node.state.identity().cluster_id, node.state.genesis().application,
                          settings_digest(node.state.genesis())};
  return encode_hash_response({origin, node.state.checkpoints().recent()});
}

std::string snapshot_page(const NodeView& node, bool request) {
  SnapshotAgent* const snapshots = node.state.snapshots();
  nlohmann::json page{{"schema", "lockstep.snapshot/1"}, {"data", node.env.config.data}};
  if (snapshots == nullptr) {
    page["failure"] = node.state.fence()
                          ? "cannot take a snapshot: the member is fenced, because its state has diverged"
                          : "cannot take a snapshot: the node is halted, because a handler keeps crashing";
    return json_text(page);
  }
  if (request) page["requested"] = snapshots->request_snapshot();
  const SnapshotAgent::Reply reply = snapshots->reply();
  page["done"] = reply.done;
  page["batch"] = reply.last_index;
  page["failure"] = reply.failure;
  return json_text(page);
}

}  // namespace

std::uint64_t NodeView::executed_batch() const {
  return state.fence() ? state.fence()->batch : state.execution().pool().executed_by_all();
}

bool NodeView::is_status_stale() const {
  return log.replicator().health().is_stale(env.clock.steady_ns());
}

consensus::Status NodeView::member_status() const {
  consensus::Status raft = log.replicator().status();
  if (state.is_log_only()) raft.applied_index = executed_batch();
  return raft;
}

AdminHandlers make_admin_handlers(const NodeView& node) {
  cluster::ClusterServices& member = node.log.member();
  return {.metrics = [node] { return prometheus_text(node_samples(node)); },
          .status = std::bind_front(status_page, node),
          .hash = std::bind_front(hash_page, node),
          .snapshot = std::bind_front(snapshot_page, node),
          .cluster =
              [&member](const std::string& verb, const Parameters& parameters) {
                return verb == "skip" ? handle_skip_request(*member.replicator(), parameters)
                                      : handle_membership_request(member.changer(), verb, parameters);
              },
          .actor_hashes =
              [data = node.env.config.data](std::uint64_t after, std::uint64_t last) {
                return encode_actor_hashes(read_actor_hashes(data, {after, last}));
              },
          .health = [node] { return node.health.health(); },
          .accept_clock =
              [node, &member] {
                return handle_clock_accept(node.log.clock(),
                                           member.leadership().sequencing.load(std::memory_order_relaxed));
              },
          .upgrade = std::bind_front(handle_upgrade_request, std::ref(node.upgrades), std::cref(node.log.clock()))};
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
                                      const Parameters& parameters) {
  constexpr int max_wait_ms = 1000;  // The HTTP server closes the connection after 2 s.
  const auto reject = [](std::string why) { return change_page(0, {ChangeOutcome::rejected, std::move(why), 0, 0}); };
  if (verb.empty()) {
    const std::uint64_t last = changer.last();
    return change_page(last, changer.reply(last).value_or(cluster::MembershipReply{}));
  }
  auto request = read_membership_request(verb, parameters);
  if (!request) return reject(request.error().message);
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
