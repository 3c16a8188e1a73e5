// SPDX-License-Identifier: Apache-2.0
#include "server/admin/workload_samples.hpp"

#include <algorithm>
#include <utility>

namespace lockstep {

void add_latency_samples(std::span<const std::unique_ptr<Perimeter>> perimeters, const CommitLog& commit_log,
                         const BatchTimer& batches, std::vector<Sample>& all) {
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

void add_actor_samples(const Application& application, Execution& execution, std::vector<Sample>& all) {
  using enum Sample::Kind;
  using M = ActorTypeMetrics;
  const auto add = [&](Sample::Kind kind, const char* name, const char* help, const auto& value_of) {
    for (const ActorType& type : application.actors())
      all.push_back({kind, name, help, static_cast<double>(value_of(type)), {{"type", type.name}}});
  };
  const auto sum = [&execution](const Counter M::* field) {
    return [&execution, field](const ActorType& type) {
      std::uint64_t total = 0;
      for (std::uint32_t i = 0; i < execution.executors(); ++i)
        total += (execution.host(i).metrics().of(type).*field).value();
      return total;
    };
  };
  const auto fullest = [&execution](const ActorType& type) {
    std::uint64_t percent = 0;
    for (std::uint32_t i = 0; i < execution.executors(); ++i)
      percent = std::max(percent, execution.host(i).metrics().of(type).fullest_percent());
    return static_cast<double>(percent) / 100;
  };
  add(counter, "lockstep_actor_messages_total", "Requests, actor messages and timers delivered.",
      sum(&M::messages_total));
  add(counter, "lockstep_actor_queries_total", "Queries run.", sum(&M::queries_total));
  add(counter, "lockstep_actor_traps_total", "Handlers and queries that failed.", sum(&M::traps_total));
  add(gauge, "lockstep_actors", "Actors that exist.", sum(&M::actors));
  add(gauge, "lockstep_arena_used_bytes", "Total size of the arenas, including freed blocks.", sum(&M::used_bytes));
  add(gauge, "lockstep_arena_live_bytes", "Total size of the arena blocks in use.", sum(&M::live_bytes));
  add(gauge, "lockstep_arena_capacity_bytes", "Maximum size of one arena.",
      [](const ActorType& type) { return type.arena_bytes; });
  add(gauge, "lockstep_arena_fullest_ratio",
      "Used fraction of the fullest arena, assuming that its largest container doubles in size.", fullest);
}

void add_state_samples(StateMachine& state, std::vector<Sample>& all) {
  Execution& execution = state.execution();
  double state_bytes = 0;
  double shard_bytes = 0;
  double delayed = 0;
  for (std::uint32_t i = 0; i < execution.executors(); ++i) {
    const ActorMetrics& metrics = execution.host(i).metrics();
    state_bytes += static_cast<double>(metrics.state_bytes.value());
    shard_bytes = std::max(shard_bytes, static_cast<double>(metrics.fullest_shard_bytes.value()));
    delayed += static_cast<double>(execution.agent(i).delayed_batches());
  }
  using enum Sample::Kind;
  const auto add = [&](Sample::Kind kind, const char* name, const char* help, double value) {
    all.push_back({kind, name, help, value, {}});
  };
  add(gauge, "lockstep_state_bytes", "Size of the state, which is about the size of a snapshot.", state_bytes);
  add(gauge, "lockstep_shard_fullest_ratio", "Share of shard_memory_bytes that the fullest shard has used.",
      shard_bytes / static_cast<double>(state.genesis().shard_memory_bytes));
  add(counter, "lockstep_snapshot_delayed_batches_total", "Times an executor delayed a batch for a snapshot.", delayed);
}

}  // namespace lockstep
