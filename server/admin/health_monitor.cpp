// SPDX-License-Identifier: Apache-2.0
#include "server/admin/health_monitor.hpp"

#include <fmt/format.h>

#include <algorithm>
#include <cstdlib>
#include <utility>

#include "base/log.hpp"
#include "base/text.hpp"
#include "runtime/crash/crash_handler.hpp"
#include "runtime/executor/diagnostics/actor_metrics.hpp"
#include "runtime/executor/indexes/stuck_handlers.hpp"

namespace lockstep {

int HealthMonitor::do_work(const Now& now) {
  constexpr std::int64_t sample_interval_ns = 250'000'000;
  if (now.steady_ns < next_sample_ns_) return 0;
  next_sample_ns_ = now.steady_ns + sample_interval_ns;

  if (env_.config.is_simulated) {  // A real node has other threads for these.
    replica_.memory().poll(now.steady_ns);
    log_.directory().poll(now.steady_ns);
  }
  traffic_.sample(perimeters_, now);

  const std::lock_guard lock(mutex_);
  sample();
  publish_outage();
  watch_full_memory();
  replace_missing_snapshot();
  watch_stall();
  return 0;
}

void HealthMonitor::sample() {
  now_ns_ = env_.clock.steady_ns();
  const auto now_ms = static_cast<std::uint64_t>(now_ns_ / 1'000'000);
  BatchPool& pool = replica_.execution().pool();
  const std::uint64_t durable = pool.durable().read();
  const std::uint64_t executed = pool.executed_by_all();
  const ExecutorActivity activity = replica_.activity();

  const bool can_write = !log_.lacks_space() && !log_.directory().are_files_gone();
  disk_.update(now_ms, durable < pool.sealed() && can_write, durable);
  // Corrupt memory can hold an executor in the middle of a batch.
  const bool can_execute = !replica_.execution().corruption().is_raised();
  batches_.update(now_ms, executed < pool.committed().read() && can_execute, executed + activity.messages);
  handlers_.update(now_ms, true, executed + activity.handlers + activity.local_work);
}

void HealthMonitor::watch_stall() {
  const std::string stall = find_stall();
  if (std::exchange(was_stalled_, !stall.empty()) == !stall.empty()) return;

  if (was_stalled_)
    log(LogLevel::warning, "node", "this node is not making progress: {}", stall);
  else
    log(LogLevel::info, "node", "this node is making progress again");
}

/// Heartbeats keep a session and its replies while requests are rejected, so a user could keep the memory full.
void HealthMonitor::watch_full_memory() {
  constexpr std::uint64_t min_held_bytes = 4U << 20U;
  if (!log_.member().leadership().memory_full.load(std::memory_order_relaxed) || replica_.halted_before()) return;

  Execution& execution = replica_.execution();
  for (std::uint32_t i = 0; i < execution.executors(); ++i) {
    const HolderRanking ranking = execution.executor(i).reply_holders().read();
    for (const auto& [principal, bytes] : ranking.largest()) {
      if (!is_user(principal) || bytes * execution.executors() < min_held_bytes) continue;
      const int closed = log_.sequencer().evict_sessions_of(principal);
      if (closed == 0) continue;
      log(LogLevel::warning, "memory", "closed {} of the sessions of principal {} to free their stored replies", closed,
          principal);
      return runners_.front()->notify();
    }
  }
}

/// Returns the batch of the newest snapshot if its file is gone, or else 0. The watcher's finding may be out of date.
std::uint64_t HealthMonitor::missing_snapshot() const {
  const std::uint64_t missing = log_.directory().missing_snapshot();
  if (missing == 0 || replica_.is_log_only()) return 0;

  const std::uint64_t newest = replica_.execution().snapshots()->verified_index.load(std::memory_order_relaxed);
  return missing < newest ? 0 : missing;
}

bool HealthMonitor::has_unusable_snapshot() const {
  return replica_.snapshots() != nullptr && replica_.snapshots()->unusable_index() != 0;
}

/// The journal still reaches from the present state, so a new snapshot is all that a restart needs.
void HealthMonitor::replace_missing_snapshot() {
  const std::uint64_t missing = missing_snapshot();
  if (missing == 0 || has_unusable_snapshot()) return;  // The agent replaces an unusable one itself.
  if (!replica_.execution().snapshots()->require_snapshot(missing + 1)) return;

  log(LogLevel::warning, "snapshot", "{}: the snapshot of batch {} was deleted; taking a new one", env_.config.data,
      missing);
}

// What follows for the clients.

void HealthMonitor::publish_outage() {
  const Symptoms symptoms = service_symptoms();
  const auto is_told = [](const Symptom& symptom) { return !row_of(symptom.condition).client_error.empty(); };
  const auto told = std::ranges::find_if(symptoms, is_told);

  const bool has_corrupt_memory = symptoms.has(Condition::corrupt_memory);
  // A crash closes the gate, and only a node without files outlives it.
  const bool has_crashed = symptoms.has(Condition::files_gone) && replica_.execution().gate().is_closed();
  const Outage outage{.cause = told != symptoms.end() ? told->condition : Condition::no_leader,
                      .is_lasting = has_long_lacked_leader(),
                      .is_closed = has_corrupt_memory || symptoms.has(Condition::files_gone),
                      .is_disk_full = is_journal_blocked(),
                      .is_behind = env_.is_member() && is_behind(symptoms),
                      .rejects_queries = has_corrupt_memory || has_crashed};

  const Outage before = outage_.exchange(outage, std::memory_order_relaxed);
  if (outage == before) return;
  // The other fields matter only once a client asks.
  if (outage.is_closed != before.is_closed || outage.rejects_queries != before.rejects_queries ||
      outage.is_disk_full != before.is_disk_full || outage.is_behind != before.is_behind)
    for (const auto& runner : runners_) runner->notify();

  if (outage.is_disk_full && !before.is_disk_full)
    log(LogLevel::error, "node",
        "{}: the disk is full, so this node rejects all requests; enlarge the disk or delete unrelated files, "
        "but no journal segments or snapshots; the node then resumes without a restart",
        env_.config.data);
  if (before.is_disk_full && !outage.is_disk_full) log(LogLevel::info, "node", "the disk no longer blocks requests");
  if (outage.is_behind && !before.is_behind)
    log(LogLevel::warning, "node", "this member ends its subscriptions until it has caught up: {}",
        symptoms.why_failing(ready_check));
  if (before.is_behind && !outage.is_behind) log(LogLevel::info, "node", "this member serves subscriptions again");
}

bool HealthMonitor::is_journal_blocked() {
  constexpr std::uint64_t max_wait_ms = 5000;
  BatchPool& pool = replica_.execution().pool();
  const std::uint64_t durable = pool.durable().read();

  full_disk_.update(static_cast<std::uint64_t>(now_ns_ / 1'000'000), log_.lacks_space() && durable < pool.sealed(),
                    durable);
  return full_disk_.current_ms() >= max_wait_ms;
}

/// A stall or a lag has already lasted for seconds when it is reported. Any other problem counts only if it outlasts a
/// normal election.
bool HealthMonitor::is_behind(const Symptoms& symptoms) {
  const cluster::MemberHealth member = log_.replicator().health();
  const bool is_certain = symptoms.has(Condition::fetching_snapshot) || symptoms.has(Condition::files_gone) ||
                          symptoms.has(Condition::corrupt_memory) || !find_stall().empty() || member.is_stalled ||
                          member.problem.detail == cluster::behind_problem;
  const bool has_problem = is_certain || member.is_stale(now_ns_) || !member.problem.detail.empty();

  unhealthy_.update(static_cast<std::uint64_t>(now_ns_ / 1'000'000), has_problem, 0);
  return !replica_.is_log_only() && (is_certain || unhealthy_.current_ms() >= election_patience_ms());
}

bool HealthMonitor::has_long_lacked_leader() {
  const bool has_leader = log_.member().leadership().leader.load(std::memory_order_relaxed) != 0;
  leaderless_.update(static_cast<std::uint64_t>(now_ns_ / 1'000'000), !has_leader, 0);
  return leaderless_.current_ms() >= election_patience_ms();
}

std::uint64_t HealthMonitor::election_patience_ms() const {
  return std::max<std::uint64_t>(3000, 3 * std::uint64_t{env_.config.election_ms});
}

// The evidence.

void HealthMonitor::note_stopping() {
  const std::lock_guard lock(mutex_);
  is_stopping_ = true;
}

bool HealthMonitor::is_stalled() {
  const std::lock_guard lock(mutex_);
  sample();
  return !find_stall().empty();
}

Symptoms HealthMonitor::symptoms() {
  if (log_.failed()) log_.directory().check();  // The missing files may be the cause.

  std::unique_lock lock(mutex_);
  sample();
  Symptoms symptoms = service_symptoms();
  lock.unlock();

  if (!symptoms.has(Condition::files_gone)) add_member_symptoms(symptoms);
  add_host_symptoms(symptoms);
  add_program_symptoms(symptoms);
  return symptoms;
}

/// Returns the conditions that keep the node from serving. Allocates nothing on a healthy node.
Symptoms HealthMonitor::service_symptoms() const {
  using enum Condition;
  Symptoms symptoms;
  const bool is_corrupt = replica_.execution().corruption().is_raised();
  if (is_corrupt) symptoms.add(corrupt_memory, "the node's memory is corrupt");
  if (log_.directory().are_files_gone()) {
    symptoms.add(files_gone, log_.directory().evidence());
    return symptoms;
  }

  if (log_.failed()) symptoms.add(failed, log_.failure().message);
  if (is_stopping_) symptoms.add(stopping, "the node is stopping");
  if (!is_stopping_) add_hang(symptoms);
  if (replica_.fence()) symptoms.add(fenced, "the node is fenced");
  if (replica_.halted_before()) symptoms.add(halted, "the node is halted");
  if (replica_.awaits_verdict()) symptoms.add(awaiting_verdict, "the member waits for the verdict on a crash");
  if (is_corrupt && !replica_.has_room_for_copy())
    symptoms.add(disk_full, "the disk has no room for a copy of the corrupt state");

  add_replication_symptoms(symptoms);
  return symptoms;
}

void HealthMonitor::add_hang(Symptoms& symptoms) const {
  // Wait longer than the handler timeout, so that the watchdog can record a looping handler before the node is reported
  // as not live.
  const std::uint64_t handler_ms = env_.config.handler_timeout_ms;
  const std::uint64_t limit_ms = std::max<std::uint64_t>(handler_ms, 10'000) * 3 / 2;
  const bool may_run_handlers = handler_ms == 0 || handlers_.current_ms() < limit_ms;

  if (!may_run_handlers && batches_.current_ms() >= limit_ms)
    symptoms.add(Condition::hung, with_running_handler("the executors are stuck"));
  if (std::string stuck = find_stuck_thread(limit_ms); !stuck.empty()) symptoms.add(Condition::hung, std::move(stuck));
}

/// Adds only the first obstacle, because the later ones would follow from it.
void HealthMonitor::add_replication_symptoms(Symptoms& symptoms) const {
  using enum Condition;
  const cluster::Replicator& replicator = log_.replicator();
  const cluster::MemberHealth member = replicator.health();
  if (member.is_unlisted) symptoms.add(not_a_member, "the node is not a member of the cluster");

  if (log_.lacks_space()) return symptoms.add(disk_full, "the disk is full");
  if (std::string stall = find_stall(); !stall.empty()) return symptoms.add(stalled, std::move(stall));
  if (replicator.wants_reopening()) return symptoms.add(stopping, "the node is restarting");
  if (log_.failed()) return;
  if (member.is_stale(now_ns_))
    return symptoms.add(stalled, "replication is not running, so the status is out of date");
  if (replicator.fetching()) return symptoms.add(fetching_snapshot, "the node is fetching a snapshot");
  if (!member.problem.detail.empty()) symptoms.add(member.problem.condition, std::string(member.problem.detail));
}

void HealthMonitor::add_member_symptoms(Symptoms& symptoms) const {
  using enum Condition;
  const cluster::MemberHealth member = log_.replicator().health();
  if (member.resumed_after_index != 0)
    symptoms.add(lost_writes,
                 fmt::format("acknowledged writes after batch {} may be lost", member.resumed_after_index));
  if (member.disconnected_peer != 0)
    symptoms.add(disconnected, fmt::format("the member has no connection to node {}", member.disconnected_peer));
  if (member.is_learner) symptoms.add(learner, "the member is a learner, so it does not vote");
  if (log_.replicator().is_journal_corrupt())
    symptoms.add(log_.replicator().wants_reopening() ? repairing : corrupt_journal,
                 "a journal segment is corrupt or unreadable");
  else if (log_.directory().lacks_old_segment())
    symptoms.add(corrupt_journal, "an old journal segment was deleted");

  if (const ClockStatus clock = log_.clock().status(); clock.alarm)
    symptoms.add(wrong_clock, fmt::format("the clock is {} s {} cluster time", std::abs(clock.ahead_ns) / 1'000'000'000,
                                          clock.ahead_ns < 0 ? "behind" : "ahead of"));
}

void HealthMonitor::add_host_symptoms(Symptoms& symptoms) const {
  using enum Condition;
  if (replica_.memory().is_full()) symptoms.add(memory_full, "the memory is full, so the cluster rejects requests");
  if (are_credentials_stale_())
    symptoms.add(stale_credentials, "a credential or a certificate has expired, or cannot be loaded");
  if (const std::uint32_t faults = replica_.memory_faults().host_faults; faults != 0)
    symptoms.add(memory_fault, fmt::format("the state was corrupt in memory {}, but not in its replay",
                                           faults == 1 ? "once" : fmt::format("{} times", faults)));
  if (symptoms.has(files_gone)) return;

  if (replica_.checkpoints().log_failed()) symptoms.add(hash_log_failed, "the hash log cannot be written");
  const ActorLog* const actor_log = replica_.actor_log();
  if (actor_log != nullptr && (actor_log->failed() || actor_log->has_reopening_failed()))
    symptoms.add(log_failed, "the actor log cannot be written");
  if (has_log_reopening_failed()) symptoms.add(log_failed, "the log file cannot be reopened");

  const bool has_other_cause = symptoms.has(disk_full) || symptoms.has(corrupt_memory);
  if (replica_.snapshots() != nullptr && !replica_.snapshots()->reply().failure.empty() && !has_other_cause)
    symptoms.add(snapshot_failed, "the last snapshot has failed");
  else if (has_unusable_snapshot() || missing_snapshot() != 0)
    symptoms.add(snapshot_failed, "the newest snapshot is missing or corrupt");
  if (replica_.has_copy_failed()) symptoms.add(snapshot_failed, "the node cannot save a copy of its corrupt state");
}

void HealthMonitor::add_program_symptoms(Symptoms& symptoms) const {
  using enum Condition;
  Execution& execution = replica_.execution();
  std::uint64_t stuck_by_kind[3] = {};
  std::uint64_t stopped_links = 0;
  std::uint64_t failed_saves = 0;
  for (std::uint32_t i = 0; i < execution.executors(); ++i) {
    const HostHandle host = execution.host(i);
    for (const auto kind : {StuckHandler::Kind::call, StuckHandler::Kind::timer, StuckHandler::Kind::upgrade})
      stuck_by_kind[std::to_underlying(kind)] += host.stuck_handlers().count(kind);
    stopped_links += host.stopped_links().size();
    for (const ActorType& type : env_.application.actors())
      failed_saves += host.metrics().of(type).failed_saves_total.value();
  }

  const auto [calls, timers, upgrades] = stuck_by_kind;
  if (upgrades != 0) symptoms.add(stuck, "upgraded() has failed for " + pluralize(upgrades, "actor"));
  if (calls != 0) symptoms.add(stuck, pluralize(calls, "stuck call"));
  if (timers != 0) symptoms.add(stuck, pluralize(timers, "stuck timer"));
  if (const std::uint64_t lost = execution.lost_messages(); lost != 0)
    symptoms.add(lost_messages, pluralize(lost, "lost message"));
  if (stopped_links != 0) symptoms.add(stopped_link, pluralize(stopped_links, "stopped link"));
  if (failed_saves != 0) symptoms.add(save_failed, "a hosted object cannot be saved");
  if (execution.has_suspended_query()) symptoms.add(suspended_query, "a query handler is suspended");
  if (replica_.has_replay_differed()) symptoms.add(replay_differs, "the replay at the start gave another state");

  if (const std::size_t skips = replica_.recent_skips().size(); skips != 0)
    symptoms.add(skipped, pluralize(skips, "skipped crash"));
  const std::vector<Bans::ActiveBan> bans = execution.bans().active(log_.clock().wall_ns());
  if (!bans.empty()) symptoms.add(banned, pluralize(bans.size(), "ban"));
  if (std::ranges::any_of(bans, Bans::is_wide, &Bans::ActiveBan::target))
    symptoms.add(wide_ban, "a ban covers all users or all actors");
  if (execution.restricts_queries_of_all_users()) symptoms.add(wide_ban, "a query is restricted for all users");

  const std::vector<std::uint32_t>& untracked = replica_.memory_faults().untracked_types;
  const auto name_of = [&](std::uint32_t type) { return std::string(env_.application.actor(type)->name); };
  if (!untracked.empty())
    symptoms.add(untracked_write, "a handler makes untracked writes to " + join(untracked, " and ", name_of));
}

std::string HealthMonitor::find_stuck_thread(std::uint64_t limit_ms) const {
  for (std::uint32_t i = 0; i < env_.config.perimeters; ++i)
    if (runners_[i]->due_ns() < now_ns_ - static_cast<std::int64_t>(limit_ms) * 1'000'000)
      return fmt::format("thread '{}' is stuck", runners_[i]->name());
  return {};
}

/// Omits the actor's key, because the health checks need no credentials.
std::string HealthMonitor::with_running_handler(const char* problem) const {
  const std::optional<InvocationInfo> running = replica_.running_invocation();
  if (!running) return problem;
  return fmt::format("{} in {}", problem,
                     fmt::to_string(describe_invocation(env_.application, *running, /*shows_key=*/false)));
}

std::string HealthMonitor::find_stall() const {
  if (disk_.current_ms() >= stall_limit_ms) return "the disk has stalled";
  if (batches_.current_ms() >= stall_limit_ms) return with_running_handler("the executors have stalled");
  return find_stuck_thread(stall_limit_ms);
}

}  // namespace lockstep
