// SPDX-License-Identifier: Apache-2.0
#include <nlohmann/json.hpp>

#include "base/json_text.hpp"
#include "runtime/core/frames.hpp"
#include "server/node_parts.hpp"

namespace lockstep {

std::vector<Sample> Node::Parts::samples() const {
  using Kind = Sample::Kind;
  if (repair() != nullptr) return repair_samples();
  std::vector<Sample> all;
  const auto add = [&](Kind kind, const char* name, const char* help, const Counter PerimeterMetrics::* counter) {
    double sum = 0;
    for (const auto& perimeter : perimeters) sum += static_cast<double>((perimeter->metrics().*counter).value());
    all.push_back({kind, name, help, sum, {}});
  };
  using M = PerimeterMetrics;
  add(Kind::gauge, "lockstep_connections", "Open client connections.", &M::connections);
  add(Kind::counter, "lockstep_connections_total", "Client connections accepted.", &M::connections_total);
  add(Kind::counter, "lockstep_connections_rejected_total", "Client connections rejected at the connection limit.",
      &M::connections_rejected_total);
  add(Kind::counter, "lockstep_client_timeouts_total", "Clients that timed out during a handshake or a frame.",
      &M::overdue_total);
  add(Kind::counter, "lockstep_slow_clients_closed_total", "Clients disconnected for not reading replies.",
      &M::cut_off_total);
  add(Kind::counter, "lockstep_received_bytes_total", "Bytes received from clients.", &M::received_bytes_total);
  add(Kind::counter, "lockstep_sent_bytes_total", "Bytes sent to clients.", &M::sent_bytes_total);
  add(Kind::counter, "lockstep_requests_total", "Requests sequenced.", &M::requests_total);
  add(Kind::counter, "lockstep_queries_total", "Queries accepted.", &M::queries_total);
  add(Kind::counter, "lockstep_session_records_total", "Session open, resume and close records sequenced.",
      &M::session_records_total);
  add(Kind::counter, "lockstep_replies_total", "Replies sent.", &M::replies_total);
  add(Kind::counter, "lockstep_replies_orphaned_total", "Replies dropped because the client had disconnected.",
      &M::orphans_total);
  add(Kind::counter, "lockstep_connection_pauses_total", "Times a connection was paused for backpressure.",
      &M::holds_total);
  all.push_back({Kind::gauge,
                 "lockstep_batch_sealed",
                 "Index of the last sealed batch.",
                 static_cast<double>(log_pool().sealed()),
                 {}});
  all.push_back({Kind::gauge,
                 "lockstep_batch_executed",
                 "Index of the last batch completed by all executors.",
                 static_cast<double>(execution->pool().executed_by_all()),
                 {}});
  all.push_back({Kind::gauge,
                 "lockstep_halted",
                 "1 if the node is halted before a message that crashes the program.",
                 halted_before ? 1.0 : 0.0,
                 {}});
  all.push_back({Kind::gauge,
                 "lockstep_disk_full",
                 "1 if there is no disk space for the next journal segment.",
                 lacks_space() ? 1.0 : 0.0,
                 {}});
  if (const auto expiry_s = member == nullptr ? std::nullopt : member->certificate_expiry_s())
    all.push_back({Kind::gauge,
                   "lockstep_certificate_expiry_timestamp_seconds",
                   "Earliest expiry in this member's certificate chain, as Unix time.",
                   static_cast<double>(*expiry_s),
                   {}});
  if (replicator() != nullptr) add_member_samples(all);
  add_reactor_samples(all);
  add_snapshot_samples(all);
  add_actor_log_samples(all);
  for (std::size_t i = 1; i < wire::wire_error_count; ++i) {  // Error codes start at 1.
    double sum = 0;
    for (const auto& perimeter : perimeters) sum += static_cast<double>(perimeter->metrics().errors_total[i].value());
    all.push_back({Kind::counter,
                   "lockstep_rejections_total",
                   "Requests rejected before sequencing, by reason.",
                   sum,
                   {{"reason", std::string(rejection_text(static_cast<wire::WireError>(i)))}}});
  }
  return all;
}

void Node::Parts::add_reactor_samples(std::vector<Sample>& all) const {
  using C = io::ReactorCounters;
  const auto add = [&](const char* name, const char* help, std::uint64_t C::* counter) {
    double sum = 0;
    for (const auto& reactor : reactors) sum += static_cast<double>(reactor->counters().*counter);
    all.push_back({Sample::Kind::counter, name, help, sum, {}});
  };
  add("lockstep_completion_queue_overflows_total",
      "Poll iterations that detected an io_uring completion queue overflow.", &C::queue_overflows);
  add("lockstep_receive_buffer_shortages_total", "Times a client waited for a receive buffer.", &C::buffer_shortages);
  add("lockstep_receives_rearmed_total", "Multishot receives rearmed.", &C::receives_rearmed);
  add("lockstep_accept_pauses_total", "Times accepting was paused for lack of file descriptors or memory.",
      &C::accept_pauses);
}

void Node::Parts::add_snapshot_samples(std::vector<Sample>& all) const {
  if (snapshots == nullptr) return;
  const SnapshotMetrics& metrics = snapshots->metrics();
  const auto add = [&](Sample::Kind kind, const char* name, const char* help, double value) {
    all.push_back({kind, name, help, value, {}});
  };
  using enum Sample::Kind;
  const auto value = [](const Counter& from) { return static_cast<double>(from.value()); };
  add(counter, "lockstep_snapshots_total", "Snapshots taken.", value(metrics.taken_total));
  add(counter, "lockstep_snapshots_abandoned_total", "Snapshots abandoned for lack of memory quota or disk space.",
      value(metrics.abandoned_total));
  add(counter, "lockstep_snapshot_bytes_total", "Bytes written to snapshots.", value(metrics.bytes_total));
  add(gauge, "lockstep_snapshot_batch", "Batch index of the newest snapshot.", value(metrics.last_index));
  add(gauge, "lockstep_snapshot_duration_seconds", "Time from requesting the newest snapshot until it was durable.",
      value(metrics.last_duration_ns) / 1e9);
}

void Node::Parts::add_actor_log_samples(std::vector<Sample>& all) const {
  if (actor_log == nullptr) return;
  const RecordLogCounters counters = actor_log->counters();
  using enum Sample::Kind;
  const auto add = [&](Sample::Kind kind, const char* name, const char* help, std::uint64_t value) {
    all.push_back({kind, name, help, static_cast<double>(value), {}});
  };
  add(counter, "lockstep_actor_log_lines_total", "Lines logged by actors.", counters.appended_records);
  add(counter, "lockstep_actor_log_dropped_total", "Actor log lines dropped because the buffer was full.",
      counters.dropped_records);
  add(counter, "lockstep_actor_log_written_bytes_total", "Bytes written to the actor log.", counters.written_bytes);
  add(gauge, "lockstep_actor_log_failed", "1 if the actor log stopped after an I/O error. The node keeps running.",
      actor_log->failed() ? 1 : 0);
}

std::string Node::Parts::snapshot_page(bool ask) const {
  nlohmann::json page{{"schema", "lockstep.snapshot/1"}, {"data", config.data}};
  if (snapshots == nullptr) {
    page["failure"] = repair() != nullptr ? "cannot take a snapshot: the journal is being repaired"
                      : fence             ? "cannot take a snapshot: the member is fenced"
                                          : "cannot take a snapshot: the node is halted";
    return json_text(page);
  }
  if (ask) page["requested"] = snapshots->request_snapshot();
  const SnapshotAgent::Reply reply = snapshots->reply();
  page["done"] = reply.done;
  page["batch"] = reply.last_index;
  page["failure"] = reply.failure;
  return json_text(page);
}

bool Node::Parts::lacks_space() const {
  return (replicator() != nullptr && replicator()->lacks_space()) || (journal != nullptr && journal->lacks_space());
}

std::string Node::Parts::status() const {
  if (repair() != nullptr) return repair_status();
  nlohmann::json page{{"schema", "lockstep.status/1"},
                      {"data", config.data},
                      {"replica", identity.replica_id},
                      {"incarnation", identity.incarnation},
                      {"durability", durability_name(config.durability)},
                      {"io", reactors[0]->backend()},
                      {"perimeters", config.perimeters},
                      {"executors", layout.executors},
                      {"threads", layout.own_threads ? "dedicated" : "one"},
                      {"listen", native.text()},
                      {"resp", resp.port == 0 ? "" : resp.text()},
                      {"batch_sealed", log_pool().sealed()},
                      {"batch_executed", execution->pool().executed_by_all()},
                      {"failed", failed()}};
  if (failed()) page["failure"] = failure().message;
  if (replicator() != nullptr) page["cluster"] = nlohmann::json::parse(cluster_status());
  if (journal != nullptr) page["disk_full"] = journal->lacks_space();
  if (fence) page["fenced"] = {{"at_batch", fence->batch}};
  if (halted_before) page["halted"] = {{"before_seq", halted_before->seq}, {"crashes", halted_before->count}};
  return json_text(page);
}

}  // namespace lockstep
