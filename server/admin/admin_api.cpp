// SPDX-License-Identifier: Apache-2.0
#include "server/admin/admin_api.hpp"

#include <functional>
#include <nlohmann/json.hpp>
#include <vector>

#include "base/json_text.hpp"
#include "base/log.hpp"
#include "base/metrics.hpp"
#include "replay/core/actor_hashes.hpp"
#include "replay/core/hash_compare.hpp"
#include "runtime/cluster/member_metrics.hpp"
#include "runtime/core/frames.hpp"
#include "server/admin/clock_endpoint.hpp"
#include "server/admin/membership_endpoint.hpp"
#include "server/admin/prometheus_text.hpp"
#include "server/admin/skip_endpoint.hpp"
#include "server/admin/upgrade_endpoint.hpp"
#include "server/admin/workload_samples.hpp"

namespace lockstep {
namespace {

void add_perimeter_samples(AdminApi::Perimeters perimeters, std::vector<Sample>& all) {
  using Kind = Sample::Kind;
  const auto add = [&](Kind kind, const char* name, const char* help, const Counter PerimeterMetrics::* counter) {
    double sum = 0;
    for (const auto& perimeter : perimeters) sum += static_cast<double>((perimeter->metrics().*counter).value());
    all.push_back({kind, name, help, sum, {}});
  };
  using M = PerimeterMetrics;
  add(Kind::gauge, "lockstep_connections", "Open client connections.", &M::connections);
  add(Kind::counter, "lockstep_connections_total", "Client connections accepted.", &M::connections_total);
  add(Kind::counter, "lockstep_connections_rejected_total", "Client connections closed at the connection limit.",
      &M::connections_rejected_total);
  add(Kind::counter, "lockstep_client_timeouts_total", "Clients that timed out during a handshake or a frame.",
      &M::overdue_total);
  add(Kind::counter, "lockstep_slow_clients_closed_total",
      "Clients disconnected for not reading replies or holding too much memory.", &M::cut_off_total);
  add(Kind::gauge, "lockstep_client_memory_bytes", "Size of the buffers of all clients.", &M::memory_bytes);
  add(Kind::counter, "lockstep_received_bytes_total", "Bytes received from clients.", &M::received_bytes_total);
  add(Kind::counter, "lockstep_sent_bytes_total", "Bytes sent to clients.", &M::sent_bytes_total);
  add(Kind::gauge, "lockstep_subscriptions", "Open stream subscriptions.", &M::subscriptions);
  add(Kind::counter, "lockstep_stream_events_sent_total", "Events sent to subscribers.", &M::stream_events_total);
  add(Kind::counter, "lockstep_stream_gaps_total", "Times that a subscriber missed events.", &M::stream_gaps_total);
  add(Kind::counter, "lockstep_requests_total", "Requests accepted for the journal.", &M::requests_total);
  add(Kind::counter, "lockstep_queries_total", "Queries accepted.", &M::queries_total);
  add(Kind::counter, "lockstep_session_records_total",
      "Session open, resume and close records accepted for the journal.", &M::session_records_total);
  add(Kind::counter, "lockstep_replies_total", "Replies sent.", &M::replies_total);
  add(Kind::counter, "lockstep_replies_orphaned_total", "Replies dropped because the client had disconnected.",
      &M::orphans_total);
  add(Kind::counter, "lockstep_connection_pauses_total", "Times a connection was paused for backpressure.",
      &M::holds_total);
}

void add_rejection_samples(AdminApi::Perimeters perimeters, std::vector<Sample>& all) {
  for (std::size_t i = 1; i < wire::wire_error_count; ++i) {  // Error codes start at 1.
    double sum = 0;
    for (const auto& perimeter : perimeters) sum += static_cast<double>(perimeter->metrics().errors_total[i].value());
    all.push_back({Sample::Kind::counter,
                   "lockstep_rejections_total",
                   "Requests rejected before they reached the journal, by reason.",
                   sum,
                   {{"reason", std::string(rejection_text(static_cast<wire::WireError>(i)))}}});
  }
}

void add_trap_samples(Execution& execution, std::vector<Sample>& all) {
  for (const TrapKindInfo& trap : trap_kinds) {
    if (trap.kind == TrapKind::none) continue;
    double sum = 0;
    for (std::uint32_t i = 0; i < execution.executors(); ++i)
      sum += static_cast<double>(execution.traps(i).count(trap.kind));
    all.push_back({Sample::Kind::counter,
                   "lockstep_traps_total",
                   "Handlers and queries that failed, by kind.",
                   sum,
                   {{"kind", std::string(trap.name)}}});
  }
  all.push_back({Sample::Kind::gauge,
                 "lockstep_calls_stuck",
                 "Calls between actors whose answered() or failed() handler has trapped and not yet succeeded.",
                 static_cast<double>(execution.stuck_calls()),
                 {}});
  all.push_back({Sample::Kind::gauge,
                 "lockstep_state_corrupt_pages",
                 "Pages of actor state changed by an untracked write or a memory fault.",
                 static_cast<double>(execution.corrupt_pages()),
                 {}});
}

void add_reactor_samples(std::span<const std::unique_ptr<io::Reactor>> reactors, std::vector<Sample>& all) {
  using C = io::ReactorCounters;
  const auto add = [&](const char* name, const char* help, std::uint64_t C::* counter) {
    double sum = 0;
    for (const auto& reactor : reactors) sum += static_cast<double>(reactor->counters().*counter);
    all.push_back({Sample::Kind::counter, name, help, sum, {}});
  };
  add("lockstep_completion_queue_overflows_total",
      "Poll iterations that detected an io_uring completion queue overflow.", &C::queue_overflows);
  add("lockstep_receive_buffer_shortages_total", "Times a client waited for a receive buffer.", &C::buffer_shortages);
  add("lockstep_receives_rearmed_total", "Times an io_uring multishot receive was restarted after the kernel ended it.",
      &C::receives_rearmed);
  add("lockstep_accept_pauses_total", "Times accepting was paused for lack of file descriptors or memory.",
      &C::accept_pauses);
}

void add_snapshot_samples(const SnapshotMetrics& metrics, std::vector<Sample>& all) {
  const auto add = [&](Sample::Kind kind, const char* name, const char* help, double value) {
    all.push_back({kind, name, help, value, {}});
  };
  using enum Sample::Kind;
  const auto value = [](const Counter& from) { return static_cast<double>(from.value()); };
  add(counter, "lockstep_snapshots_total", "Snapshots taken.", value(metrics.taken_total));
  add(counter, "lockstep_snapshots_abandoned_total", "Snapshots abandoned after an error or for lack of disk space.",
      value(metrics.abandoned_total));
  add(counter, "lockstep_snapshot_bytes_total", "Bytes written to snapshots.", value(metrics.bytes_total));
  add(gauge, "lockstep_disk_available_bytes", "Free space in the data directory.", value(metrics.available_bytes));
  add(gauge, "lockstep_snapshot_batch", "Batch index of the newest snapshot.", value(metrics.last_index));
  add(gauge, "lockstep_snapshot_duration_seconds", "Time from requesting the newest snapshot until it was durable.",
      value(metrics.last_duration_ns) / 1e9);
}

void add_actor_log_samples(const ActorLog& actor_log, std::vector<Sample>& all) {
  const RecordLogCounters counters = actor_log.counters();
  using enum Sample::Kind;
  const auto add = [&](Sample::Kind kind, const char* name, const char* help, std::uint64_t value) {
    all.push_back({kind, name, help, static_cast<double>(value), {}});
  };
  add(counter, "lockstep_actor_log_lines_total", "Lines logged by actors.", counters.appended_records);
  add(counter, "lockstep_actor_log_dropped_total", "Actor log lines dropped because the buffer was full.",
      counters.dropped_records);
  add(counter, "lockstep_actor_log_written_bytes_total", "Bytes written to the actor log.", counters.written_bytes);
  add(gauge, "lockstep_actor_log_failed", "1 if the actor log stopped after an I/O error. The node keeps running.",
      actor_log.failed() ? 1 : 0);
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

}  // namespace

AdminHandlers AdminApi::handlers() const {
  AdminHandlers all{.metrics = [*this] { return metrics(); },
                    .status = [*this] { return status(); },
                    .hash = [*this] { return hashes(); },
                    .snapshot = [*this](bool request) { return snapshot(request); }};
  all.health = [*this] { return health_.health(); };
  all.accept_clock = [*this] {
    return handle_clock_accept(log_.clock(), log_.member().leadership().sequencing.load(std::memory_order_relaxed));
  };
  all.upgrade = std::bind_front(handle_upgrade_request, std::ref(upgrades_), std::cref(log_.clock()));
  all.actor_hashes = [data = env_.config.data](std::uint64_t after, std::uint64_t last) {
    return encode_actor_hashes(read_actor_hashes(data, {after, last}));
  };
  all.cluster = [member = &log_.member()](const std::string& verb,
                                          const std::map<std::string, std::string>& parameters) {
    return verb == "skip" ? cluster::handle_skip_request(*member->replicator(), parameters)
                          : cluster::handle_membership_request(member->changer(), verb, parameters);
  };
  return all;
}

std::string AdminApi::metrics() const {
  std::vector<Sample> all;
  const auto gauge = [&](const char* name, const char* help, auto value) {
    all.push_back({Sample::Kind::gauge, name, help, static_cast<double>(value), {}});
  };
  add_perimeter_samples(perimeters_, all);
  gauge("lockstep_batch_sealed", "Index of the last batch that was closed to further records.", log_.sealed_index());
  gauge("lockstep_batch_executed", "Index of the last batch completed by all executors.", executed_batch());
  gauge("lockstep_ready", "1 if the node is making progress and can serve clients.", health_.health().is_ready());
  gauge("lockstep_halted", "1 if the node is halted before a message that crashes the program.",
        state_.halted_before() ? 1.0 : 0.0);
  gauge("lockstep_disk_full", "1 if there is no disk space for the next journal segment.",
        log_.lacks_space() ? 1.0 : 0.0);
  if (auto* const member = &log_.member(); env_.is_member()) {
    if (const auto expiry_s = member->certificate_expiry_s())
      gauge("lockstep_certificate_expiry_timestamp_seconds",
            "Earliest expiry in this member's certificate chain, as Unix time.", *expiry_s);
    all.push_back({Sample::Kind::counter,
                   "lockstep_cluster_data_losses_total",
                   "Times this member found that it had lost acknowledged batches.",
                   static_cast<double>(member->replicator()->counters().losses_total.value()),
                   {}});
    cluster::add_member_samples(
        {.self = env_.config.cluster_node,
         .status = member_status(),
         .accepts_requests = !is_status_stale() && member->leadership().sequencing.load(std::memory_order_relaxed),
         .is_fenced = state_.fence().has_value(),
         .members = member->replicator()->members(),
         .leaders_total = member->replicator()->counters().leaders_total.value()},
        all);
  }
  all.push_back({Sample::Kind::counter,
                 "lockstep_log_dropped_lines_total",
                 "Log lines dropped because the log could not be written.",
                 static_cast<double>(dropped_log_lines()),
                 {}});
  add_clock_samples(log_.clock().status(), all);
  add_reactor_samples(env_.reactors, all);
  if (const SnapshotAgent* snapshots = state_.snapshots()) add_snapshot_samples(snapshots->metrics(), all);
  if (const ActorLog* actor_log = state_.actor_log()) add_actor_log_samples(*actor_log, all);
  add_latency_samples(perimeters_, log_, state_.batch_timer(), all);
  add_actor_samples(env_.application, state_.execution(), all);
  add_state_samples(state_, all);
  add_trap_samples(state_.execution(), all);
  add_rejection_samples(perimeters_, all);
  return prometheus_text(all);
}

std::string AdminApi::status() const {
  nlohmann::json page{{"schema", "lockstep.status/1"},
                      {"data", env_.config.data},
                      {"replica", state_.identity().node_id()},
                      {"incarnation", state_.identity().incarnation},
                      {"durability", durability_name(env_.config.durability)},
                      {"io", env_.reactor().backend()},
                      {"ipc", env_.config.ipc},
                      {"sqpoll_cpu", env_.config.sqpoll_cpu},
                      {"registered_buffers", log_.has_registered_buffers()},
                      {"perimeters", env_.config.perimeters},
                      {"executors", env_.layout.executors()},
                      {"threads", env_.layout.is_shared() ? "shared" : "dedicated"},
                      {"listen", native_.text()},
                      {"resp", resp_.port == 0 ? "" : resp_.text()},
                      {"http", http_.port == 0 ? "" : http_.text()},
                      {"batch_sealed", log_.sealed_index()},
                      {"batch_executed", executed_batch()},
                      {"failed", log_.failed()}};
  const ClockStatus clock = log_.clock().status();
  page["clock"] = {{"alarm", clock.alarm}, {"offset_ms", clock.ahead_ns / 1'000'000}};
  const Health health = health_.health();
  page["live"] = health.is_live();
  page["ready"] = health.is_ready();
  if (!health.is_ready()) page["not_ready"] = health.not_ready;
  page["release"] = state_.genesis().release;
  page["upgrade"] = upgrade_json(upgrades_, state_);
  if (log_.failed()) page["failure"] = log_.failure().message;
  page["cluster"] =
      cluster_json(env_.config, state_.identity().cluster_id, log_.member(), member_status(), is_status_stale());
  page["disk_full"] = log_.lacks_space();
  if (const auto& fence = state_.fence()) page["fenced"] = {{"at_batch", fence->batch}};
  if (const auto& poison = state_.halted_before())
    page["halted"] = {{"invocation", poison->invocation.id.text()},
                      {"description", fmt::to_string(describe_invocation(env_.application, poison->invocation))},
                      {"crashes", poison->count}};
  return json_text(page);
}

std::string AdminApi::hashes() const {
  const HashOrigin origin{state_.identity().cluster_id, state_.genesis().application,
                          settings_digest(state_.genesis())};
  return encode_hash_response({origin, state_.checkpoints().recent()});
}

std::string AdminApi::snapshot(bool request) const {
  SnapshotAgent* const snapshots = state_.snapshots();
  nlohmann::json page{{"schema", "lockstep.snapshot/1"}, {"data", env_.config.data}};
  if (snapshots == nullptr) {
    page["failure"] = state_.fence() ? "cannot take a snapshot: the member is fenced, because its state has diverged"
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

/// Returns the last executed batch. A fenced member (one whose state diverged from the majority) loads no state, so it
/// reports the batch at which it diverged.
std::uint64_t AdminApi::executed_batch() const {
  return state_.fence() ? state_.fence()->batch : state_.execution().pool().executed_by_all();
}

bool AdminApi::is_status_stale() const {
  return log_.replicator().health().is_stale(env_.clock.steady_ns());
}

/// Returns the Raft status. If this member has stopped executing, reports its last executed batch as the applied index.
consensus::Status AdminApi::member_status() const {
  consensus::Status raft = log_.replicator().status();
  if (state_.is_log_only()) raft.applied_index = executed_batch();
  return raft;
}

}  // namespace lockstep
