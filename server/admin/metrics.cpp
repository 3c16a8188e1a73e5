// SPDX-License-Identifier: Apache-2.0
#include "server/admin/metrics.hpp"

#include <fmt/format.h>

#include <algorithm>
#include <iterator>
#include <string_view>
#include <tuple>
#include <utility>

#include "base/log.hpp"
#include "cluster/status_publisher.hpp"
#include "runtime/core/frames.hpp"
#include "runtime/core/handler_list.hpp"
#include "runtime/executor/diagnostics/actor_metrics.hpp"
#include "runtime/executor/diagnostics/trap_reporter.hpp"
#include "runtime/executor/indexes/metric_sums.hpp"
#include "server/admin/admin_api.hpp"
#include "server/admin/audit_log.hpp"

namespace lockstep {
namespace {

using Perimeters = std::span<const std::unique_ptr<Perimeter>>;

void add_perimeter_samples(Perimeters perimeters, std::vector<Sample>& all) {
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
  add(Kind::gauge, "lockstep_connections_forwarded",
      "Client connections that are forwarded to the leader, or wait for it.", &M::forwarded_connections);
  add(Kind::counter, "lockstep_slow_clients_closed_total",
      "Clients disconnected for not reading replies or holding too much memory.", &M::cut_off_total);
  add(Kind::counter, "lockstep_connections_useless_total", "Clients disconnected for sending only useless input.",
      &M::useless_total);
  add(Kind::counter, "lockstep_poll_budgets_spent_total", "Polls in which clients used their whole budget.",
      &M::spent_budgets_total);

  add(Kind::gauge, "lockstep_client_memory_bytes", "Size of the buffers of all clients.", &M::memory_bytes);
  add(Kind::counter, "lockstep_received_bytes_total", "Bytes received from clients.", &M::received_bytes_total);
  add(Kind::counter, "lockstep_sent_bytes_total", "Bytes sent to clients.", &M::sent_bytes_total);

  add(Kind::gauge, "lockstep_subscriptions", "Open subscriptions and live queries.", &M::subscriptions);
  add(Kind::counter, "lockstep_subscriptions_rejected_total",
      "Subscriptions and live queries rejected because their client had its share.", &M::subscriptions_rejected_total);
  add(Kind::counter, "lockstep_stream_events_sent_total", "Events and results of live queries sent to subscribers.",
      &M::stream_events_total);
  add(Kind::counter, "lockstep_stream_gaps_total", "Times that a subscriber missed events.", &M::stream_gaps_total);

  add(Kind::counter, "lockstep_requests_total", "Requests accepted for the journal.", &M::requests_total);
  add(Kind::counter, "lockstep_queries_total", "Queries accepted.", &M::queries_total);
  add(Kind::counter, "lockstep_session_records_total",
      "Session open, resume and close records accepted for the journal.", &M::session_records_total);
  add(Kind::counter, "lockstep_replies_total", "Replies sent.", &M::replies_total);
  add(Kind::counter, "lockstep_replies_orphaned_total", "Replies dropped because the client had disconnected.",
      &M::orphans_total);
  add(Kind::counter, "lockstep_connection_pauses_total", "Times a connection was paused for backpressure.",
      &M::pauses_total);
}

void add_rejection_samples(Perimeters perimeters, std::vector<Sample>& all) {
  // The names of wire::WireError.
  constexpr const char* reasons[] = {"",
                                     "malformed",
                                     "version",
                                     "unknown_type",
                                     "too_large",
                                     "verification_failed",
                                     "overload",
                                     "unsupported",
                                     "trapped",
                                     "stopping",
                                     "halted",
                                     "window",
                                     "stale",
                                     "no_session",
                                     "reply_lost",
                                     "session_moved",
                                     "not_leader",
                                     "incomplete",
                                     "invalid_key",
                                     "unauthenticated",
                                     "unknown_stream",
                                     "forbidden",
                                     "pending",
                                     "quarantined",
                                     "behind",
                                     "wrong_cluster",
                                     "token_expired",
                                     "rate_limited"};
  static_assert(std::size(reasons) == wire::wire_error_count);

  for (std::size_t i = 1; i < wire::wire_error_count; ++i) {  // Error codes start at 1.
    double sum = 0;
    for (const auto& perimeter : perimeters) sum += static_cast<double>(perimeter->metrics().errors_total[i].value());
    all.push_back({Sample::Kind::counter,
                   "lockstep_rejections_total",
                   "Requests rejected before they reached the journal, by reason.",
                   sum,
                   {{"reason", reasons[i]}}});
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
                 "Outcomes of calls, timers and upgraded() handlers that have trapped and not yet succeeded.",
                 static_cast<double>(execution.stuck_handlers()),
                 {}});
  all.push_back({Sample::Kind::gauge,
                 "lockstep_actors_waiting",
                 "Actors whose upgraded() handler has yet to run.",
                 static_cast<double>(execution.queued_upgrades()),
                 {}});

  all.push_back({Sample::Kind::gauge,
                 "lockstep_principals_blocked",
                 "Principals that an operator has blocked.",
                 static_cast<double>(execution.blocked().size()),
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
  if (metrics.available_bytes.value() != UINT64_MAX)
    add(gauge, "lockstep_disk_available_bytes", "Free space in the data directory.", value(metrics.available_bytes));
  add(gauge, "lockstep_snapshot_batch", "Batch index of the newest snapshot.", value(metrics.last_index));
  if (metrics.taken_total.value() != 0)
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

void add_clock_samples(const ClockStatus& status, std::vector<Sample>& all) {
  const auto add = [&](Sample::Kind kind, const char* name, const char* help, double value) {
    all.push_back({kind, name, help, value, {}});
  };
  if (status.is_measured)
    add(Sample::Kind::gauge, "lockstep_clock_offset_seconds", "This node's wall clock minus cluster time.",
        static_cast<double>(status.ahead_ns) / 1e9);
  add(Sample::Kind::gauge, "lockstep_clock_alarm",
      "1 if this node's wall clock differs from cluster time by more than 5 s.", status.alarm ? 1 : 0);
  add(Sample::Kind::counter, "lockstep_clock_alarms_total", "Times the clock alarm was raised.",
      static_cast<double>(status.alarms_total));
}

void add_latency_samples(Perimeters perimeters, const CommitLog& commit_log, const BatchTimer& batches,
                         std::vector<Sample>& all) {
  const auto add = [&](const char* name, const char* help, std::vector<const LatencyHistogram*> parts) {
    all.push_back({Sample::Kind::histogram, name, help, 0, {}, std::move(parts)});
  };
  std::vector<const LatencyHistogram*> requests;
  for (const auto& perimeter : perimeters) requests.push_back(&perimeter->metrics().request_latency);
  add("lockstep_request_duration_seconds", "Time from reading a request or query to queueing its reply.", requests);
  add("lockstep_sync_duration_seconds", "Duration of a journal sync.", {&commit_log.sync_latency()});
  add("lockstep_commit_duration_seconds",
      "Time from closing a batch, or receiving it from the leader, until it is committed.",
      {&batches.commit_latency()});
  add("lockstep_execution_duration_seconds", "Time from committing a batch until all executors have finished it.",
      {&batches.execution_latency()});
}

/// Returns the sum of value_of(metrics) over all executors.
std::uint64_t sum_over_executors(Execution& execution, const auto& value_of) {
  std::uint64_t total = 0;
  for (std::uint32_t i = 0; i < execution.executors(); ++i) total += value_of(execution.host(i).metrics());
  return total;
}

void add_handler_samples(const Application& application, LocalReplica& replica, std::vector<Sample>& all) {
  const HandlerList list(application);
  const std::span<const ListedHandler> handlers = list.all();
  const auto add = [&](const char* name, const char* help, const auto& value_of) {
    for (std::size_t i = 0; i < handlers.size(); ++i) {
      const ListedHandler& handler = handlers[i];
      all.push_back({Sample::Kind::counter,
                     name,
                     help,
                     static_cast<double>(value_of(i)),
                     {{"type", handler.type->name},
                      {"message", handler.message_name},
                      {"kind", handler_kind_name(handler.kind)}}});
    }
  };

  const auto sum = [&](std::size_t i, const auto& value_of) {
    const Application::Dispatch& dispatch = application.dispatch(handlers[i].type->id, handlers[i].message_type);
    return sum_over_executors(replica.execution(),
                              [&](ActorMetrics& metrics) { return value_of(metrics.of(dispatch)); });
  };
  const auto invocations = [&](std::size_t i) {
    const std::size_t counter = handlers[i].kind == HandlerKind::outcome ? 1 : 0;
    return sum(i, [&](const DispatchMetrics& metrics) { return metrics.invocations_total[counter].value(); });
  };
  const auto refusals = [&](std::size_t i) -> std::uint64_t {
    if (handlers[i].kind == HandlerKind::outcome) return 0;
    return sum(i, [](const DispatchMetrics& metrics) { return metrics.refusals_total.value(); });
  };

  add("lockstep_handler_invocations_total", "Requests, queries, actor messages and timers, by handler.", invocations);
  add("lockstep_handler_refusals_total", "Invocations that ended with a refusal.", refusals);
  add("lockstep_handler_slow_total", "Invocations that were seen to use over 100 ms of CPU time.",
      [&](std::size_t i) { return replica.slow_handlers().count(i); });
}

void add_actor_samples(const Application& application, Execution& execution, std::vector<Sample>& all) {
  using enum Sample::Kind;
  using M = ActorTypeMetrics;
  const auto add = [&](Sample::Kind kind, const char* name, const char* help, const auto& value_of) {
    for (const ActorType& type : application.actors())
      all.push_back({kind, name, help, static_cast<double>(value_of(type)), {{"type", type.name}}});
  };

  const auto sum = [&execution](const Counter M::* field) {
    return [&execution, field](const ActorType& type) {
      return sum_over_executors(execution, [&](ActorMetrics& metrics) { return (metrics.of(type).*field).value(); });
    };
  };

  const auto messages = [&execution](const ActorType& type) {
    return sum_over_executors(execution, [&](ActorMetrics& metrics) { return metrics.messages(type); });
  };
  const auto queries = [&execution](const ActorType& type) {
    return sum_over_executors(execution, [&](ActorMetrics& metrics) { return metrics.queries(type); });
  };
  const auto fullest = [&execution](const ActorType& type) {
    std::uint64_t percent = 0;
    for (std::uint32_t i = 0; i < execution.executors(); ++i)
      percent = std::max(percent, execution.host(i).metrics().of(type).fullest_percent());
    return static_cast<double>(percent) / 100;
  };

  add(counter, "lockstep_actor_messages_total", "Requests, actor messages and timers delivered.", messages);
  add(counter, "lockstep_actor_queries_total", "Queries run.", queries);
  add(counter, "lockstep_actor_traps_total", "Handlers and queries that failed.", sum(&M::traps_total));

  add(gauge, "lockstep_actors", "Actors that exist.", sum(&M::actors));
  add(gauge, "lockstep_arena_used_bytes", "Total size of the arenas, including freed blocks.", sum(&M::used_bytes));
  add(gauge, "lockstep_arena_live_bytes", "Total size of the arena blocks in use.", sum(&M::live_bytes));
  add(counter, "lockstep_arena_compactions_total", "Arenas that were compacted.", sum(&M::compactions_total));

  add(counter, "lockstep_hosted_saves_total", "Hosted objects that were saved.", sum(&M::saves_total));
  add(counter, "lockstep_hosted_failed_saves_total", "Saves of hosted objects that failed.",
      sum(&M::failed_saves_total));
  add(counter, "lockstep_hosted_rebuilds_total", "Hosted objects that were rebuilt after an undo.",
      sum(&M::rebuilds_total));
  add(counter, "lockstep_hosted_loads_total", "Hosted objects that were rebuilt because they were not in memory.",
      sum(&M::loads_total));
  const auto objects =
      sum_over_executors(execution, [](ActorMetrics& metrics) { return metrics.hosted_objects.value(); });
  all.push_back({gauge, "lockstep_hosted_objects", "Hosted objects in memory.", static_cast<double>(objects), {}});

  add(gauge, "lockstep_arena_capacity_bytes", "Maximum size of one arena.",
      [](const ActorType& type) { return type.arena_bytes; });
  add(gauge, "lockstep_arena_fullest_ratio",
      "Used fraction of the fullest arena, assuming that its largest container doubles in size.", fullest);
}

void add_application_samples(const Application& application, Execution& execution, std::vector<Sample>& all) {
  const std::ptrdiff_t first = std::ssize(all);
  for (const ActorType& type : application.actors()) {
    for (const MetricType& metric : type.metrics) {
      double units = 0;
      for (std::uint32_t i = 0; i < execution.executors(); ++i)
        units += execution.host(i).metric_sums().units(type, metric);
      all.push_back({Sample::Kind::gauge,
                     std::string(metric.name),
                     "The sum over all actors of a type.",
                     units / metric.units_per_one,
                     {{"type", type.name}}});
    }
  }

  // Several types can share a name, and Prometheus needs the samples of each name together.
  const auto name_and_labels = [](const Sample& sample) { return std::tie(sample.name, sample.labels); };
  std::ranges::sort(all.begin() + first, all.end(), {}, name_and_labels);
}

void add_state_samples(const Application& application, LocalReplica& replica, std::vector<Sample>& all) {
  Execution& execution = replica.execution();
  double shard_bytes = 0;
  double delayed = 0;
  double hints = 0;
  for (std::uint32_t i = 0; i < execution.executors(); ++i) {
    const ActorMetrics& metrics = execution.host(i).metrics();
    shard_bytes = std::max(shard_bytes, static_cast<double>(metrics.fullest_shard_bytes.value()));
    hints += static_cast<double>(metrics.followed_hints.value());
    delayed += static_cast<double>(execution.agent(i).delayed_batches());
  }

  // The whole state is measured only at checkpoints. The arenas may have outgrown it since the last one.
  std::uint64_t arena_bytes = 0;
  for (const ActorType& type : application.actors())
    arena_bytes +=
        sum_over_executors(execution, [&](ActorMetrics& metrics) { return metrics.of(type).used_bytes.value(); });

  using enum Sample::Kind;
  const auto add = [&](Sample::Kind kind, const char* name, const char* help, double value) {
    all.push_back({kind, name, help, value, {}});
  };
  add(gauge, "lockstep_state_bytes", "Size of the state. A snapshot is smaller by the pages of zeros.",
      static_cast<double>(std::max(replica.state_bytes(), arena_bytes)));
  add(gauge, "lockstep_shard_fullest_ratio", "Share of shard_memory_bytes that the fullest shard has used.",
      shard_bytes / static_cast<double>(replica.genesis().shard_memory_bytes));
  add(counter, "lockstep_prefetches_total", "Entries that were prefetched because of a hint.", hints);
  add(counter, "lockstep_snapshot_delayed_batches_total", "Times an executor delayed a batch for a snapshot.", delayed);
}

void add_session_samples(const Sequencer& sequencer, std::vector<Sample>& all) {
  using enum Sample::Kind;
  const auto add = [&](Sample::Kind kind, const char* name, const char* help, std::uint64_t value) {
    all.push_back({kind, name, help, static_cast<double>(value), {}});
  };
  add(gauge, "lockstep_sessions", "Open sessions.", sequencer.open_sessions());
  add(gauge, "lockstep_sessions_limit", "Open sessions at which a new one evicts others.", sequencer.session_limit());
  add(counter, "lockstep_sessions_evicted_total", "Sessions closed at the session limit or the write limit.",
      sequencer.evicted_sessions());
}

void add_executor_samples(Execution& execution, std::vector<Sample>& all) {
  for (std::uint32_t i = 0; i < execution.executors(); ++i) {
    const auto messages = static_cast<double>(execution.host(i).metrics().messages());
    all.push_back({Sample::Kind::counter,
                   "lockstep_executor_messages_total",
                   "Messages that an executor has delivered to its actors.",
                   messages,
                   {{"executor", std::to_string(i)}}});
  }
}

void add_stored_reply_samples(LocalReplica& replica, std::vector<Sample>& all) {
  const auto add = [&](const char* name, const char* help, const auto& bytes_of) {
    for (const ReplyStore::Pool pool : {ReplyStore::small, ReplyStore::large}) {
      const char* const label = pool == ReplyStore::small ? "small" : "large";
      all.push_back({Sample::Kind::gauge, name, help, static_cast<double>(bytes_of(pool)), {{"pool", label}}});
    }
  };

  add("lockstep_stored_reply_bytes", "Memory of the replies that are stored for retries.", [&](ReplyStore::Pool pool) {
    std::uint64_t bytes = 0;
    for (std::uint32_t i = 0; i < replica.execution().executors(); ++i)
      bytes += replica.execution().executor(i).reply_bytes(pool);
    return bytes;
  });
  add("lockstep_stored_reply_limit_bytes", "The part of reply_bytes that a pool has.",
      [&](ReplyStore::Pool pool) { return ReplyStore::pool_bytes(replica.genesis().reply_bytes, pool); });

  add("lockstep_user_reply_bytes", "The stored replies of users with signed tokens.", [&](ReplyStore::Pool pool) {
    std::uint64_t bytes = 0;
    for (std::uint32_t i = 0; i < replica.execution().executors(); ++i)
      bytes += replica.execution().executor(i).user_reply_bytes(pool);
    return bytes;
  });
  const std::uint64_t lowered_bytes = std::uint64_t{replica.user_reply_kib()} << 10U;
  const std::uint64_t limit_bytes = lowered_bytes != 0 ? lowered_bytes : replica.genesis().reply_bytes;
  add("lockstep_user_reply_limit_bytes", "The part of a pool that this node's memory allows for users.",
      [&](ReplyStore::Pool pool) { return ReplyStore::pool_bytes(limit_bytes, pool); });
}

/// Appends one line: NAME{LABEL="TEXT",...} VALUE. `bound` is the upper bound of a histogram bucket, or empty.
void append_series(std::string& out, const Sample& sample, std::string_view suffix, double value,
                   const std::string& bound = {}) {
  auto labels = sample.labels;
  if (!bound.empty()) labels.emplace_back("le", bound);
  out.append(sample.name).append(suffix);
  for (const auto& label : labels) {
    out += fmt::format("{}{}=\"", &label == &labels.front() ? '{' : ',', label.first);
    for (const char c : label.second) {
      if (c == '\\' || c == '"' || c == '\n') out += '\\';
      out += c == '\n' ? 'n' : c;
    }
    out += &label == &labels.back() ? "\"}" : "\"";
  }
  out += fmt::format(" {}\n", value);
}

void append_histogram(std::string& out, const Sample& sample) {
  double count = 0;
  for (std::size_t i = 0; i <= LatencyHistogram::bounds; ++i) {
    for (const LatencyHistogram* part : sample.histograms) count += static_cast<double>(part->counts[i].value());
    const double bound_s = static_cast<double>(LatencyHistogram::first_bound_ns << i) / 1e9;
    append_series(out, sample, "_bucket", count, i == LatencyHistogram::bounds ? "+Inf" : fmt::to_string(bound_s));
  }
  double sum_ns = 0;
  for (const LatencyHistogram* part : sample.histograms) sum_ns += static_cast<double>(part->sum_ns.value());
  append_series(out, sample, "_sum", sum_ns / 1e9);
  append_series(out, sample, "_count", count);
}

}  // namespace

std::vector<Sample> health_samples(const Symptoms& symptoms) {
  std::vector<Sample> all{{Sample::Kind::gauge,
                           "lockstep_ready",
                           "1 if the node is making progress and can serve clients.",
                           symptoms.first_failing(ready_check) == nullptr ? 1.0 : 0.0,
                           {}}};
  for (const ConditionRow& row : condition_table())
    if (row.condition != Condition::unreachable)
      all.push_back({Sample::Kind::gauge,
                     "lockstep_condition",
                     "1 if the node has this condition.",
                     symptoms.has(row.condition) ? 1.0 : 0.0,
                     {{"name", std::string(row.name)}}});
  return all;
}

std::vector<Sample> node_samples(const NodeView& node) {
  std::vector<Sample> all;
  const auto gauge = [&](const char* name, const char* help, auto value) {
    all.push_back({Sample::Kind::gauge, name, help, static_cast<double>(value), {}});
  };

  add_perimeter_samples(node.perimeters, all);
  gauge("lockstep_batch_sealed", "Index of the last batch that was closed to further records.",
        node.log.sealed_index());
  gauge("lockstep_batch_executed", "Index of the last batch completed by all executors.", node.executed_batch());
  std::ranges::move(health_samples(node.health.symptoms()), std::back_inserter(all));

  const PollMeter& polls = node.health.raft_polls();
  gauge("lockstep_longest_poll_cpu_seconds", "CPU time of the Raft thread's longest poll in the last second or two.",
        static_cast<double>(polls.longest_ns()) / 1e9);
  all.push_back({Sample::Kind::counter,
                 "lockstep_long_polls_total",
                 "Polls of the Raft thread that took over 10 ms of CPU time.",
                 static_cast<double>(polls.long_polls()),
                 {}});

  gauge("lockstep_release", "Release number of the application that this node runs.", node.replica.genesis().release);
  gauge("lockstep_halted", "1 if the node is halted before a message that crashes the program.",
        node.replica.halted_before() ? 1.0 : 0.0);
  gauge("lockstep_skipped_crashes", "Skips of handlers that crash this build of the program, in the last day.",
        node.replica.recent_skips().size());
  gauge("lockstep_journal_corrupt", "1 if a journal segment is corrupt, unreadable or deleted.",
        node.log.is_journal_damaged() ? 1.0 : 0.0);
  gauge("lockstep_disk_full", "1 if there is no disk space for the next journal segment.",
        node.log.lacks_space() ? 1.0 : 0.0);

  const MemoryBudget memory = node.replica.memory().budget();
  if (memory.use.used_bytes != 0) {  // Otherwise /proc or the cgroup is unreadable.
    gauge("lockstep_memory_used_bytes", "Memory that counts against the limit and cannot be reclaimed.",
          memory.use.used_bytes);
    gauge("lockstep_memory_limit_bytes", "Memory use at which the kernel would kill the node.", memory.use.limit_bytes);
    gauge("lockstep_memory_write_limit_bytes", "Memory use at which requests are rejected.",
          memory.write_limit_bytes());
  }
  gauge("lockstep_memory_full", "1 if this node's memory use has reached the write limit.",
        node.replica.memory().is_full());

  const cluster::MemberHealth own_health = node.log.replicator().health();
  gauge("lockstep_cluster_data_lost",
        "1 if the cluster may have lost acknowledged batches, or this member lacks some that it had stored.",
        own_health.has_lost_batches || own_health.resumed_after_index != 0);
  if (const auto lag_ns = node.backup.lag_ns())
    gauge("lockstep_backup_lag_seconds", "Age of the oldest batch that cannot be restored from the backup.",
          static_cast<double>(*lag_ns) / 1e9);

  if (auto* const member = &node.log.member(); node.env.is_member()) {
    if (const auto expiry_s = member->certificate_expiry_s())
      gauge("lockstep_certificate_expiry_timestamp_seconds",
            "Earliest expiry in this member's certificate chain, as Unix time.", *expiry_s);
    all.push_back({Sample::Kind::counter,
                   "lockstep_cluster_data_losses_total",
                   "Times this member found that it had lost acknowledged batches.",
                   static_cast<double>(member->replicator()->counters().losses_total.value()),
                   {}});

    cluster::add_member_samples(
        {.self = node.env.config.cluster_node,
         .status = node.member_status(),
         .accepts_requests = !node.is_status_stale() && member->leadership().sequencing.load(std::memory_order_relaxed),
         .is_fenced = node.replica.fence().has_value(),
         .members = member->replicator()->members(),
         .leaders_total = member->replicator()->counters().leaders_total.value()},
        all);
  }

  all.push_back({Sample::Kind::counter,
                 "lockstep_log_dropped_lines_total",
                 "Log lines dropped because the log could not be written.",
                 static_cast<double>(dropped_log_lines()),
                 {}});
  all.push_back({Sample::Kind::counter,
                 "lockstep_admin_rejected_tokens_total",
                 "Requests to the admin port whose token was rejected.",
                 static_cast<double>(rejected_admin_tokens()),
                 {}});

  add_clock_samples(node.log.clock().status(), all);
  add_reactor_samples(node.env.reactors, all);
  if (const SnapshotAgent* snapshots = node.replica.snapshots()) add_snapshot_samples(snapshots->metrics(), all);
  if (const ActorLog* actor_log = node.replica.actor_log()) add_actor_log_samples(*actor_log, all);
  add_latency_samples(node.perimeters, node.log, node.replica.batch_timer(), all);
  add_rejection_samples(node.perimeters, all);
  if (!node.replica.has_state()) return all;

  add_actor_samples(node.env.application, node.replica.execution(), all);
  add_application_samples(node.env.application, node.replica.execution(), all);
  add_handler_samples(node.env.application, node.replica, all);
  add_state_samples(node.env.application, node.replica, all);
  add_session_samples(node.log.sequencer(), all);
  add_executor_samples(node.replica.execution(), all);
  add_stored_reply_samples(node.replica, all);
  add_trap_samples(node.replica.execution(), all);
  return all;
}

std::string prometheus_text(const std::vector<Sample>& samples) {
  constexpr std::string_view kind_names[] = {"counter", "gauge", "histogram"};
  std::string out;
  std::string_view family;
  for (const Sample& sample : samples) {
    if (sample.name != family)
      out += fmt::format("# HELP {0} {1}\n# TYPE {0} {2}\n", sample.name, sample.help,
                         kind_names[static_cast<std::size_t>(sample.kind)]);
    family = sample.name;
    sample.kind == Sample::Kind::histogram ? append_histogram(out, sample)
                                           : append_series(out, sample, "", sample.value);
  }
  return out;
}

}  // namespace lockstep
