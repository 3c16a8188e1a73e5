// SPDX-License-Identifier: Apache-2.0
#include "server/admin/health_monitor.hpp"

#include <algorithm>
#include <utility>

#include "base/log.hpp"
#include "runtime/crash/crash_handler.hpp"

namespace lockstep {

int HealthMonitor::do_work(const Now& now) {
  constexpr std::int64_t sample_interval_ns = 250'000'000;
  if (now.steady_ns < next_sample_ns_) return 0;
  next_sample_ns_ = now.steady_ns + sample_interval_ns;
  if (env_.config.is_simulated) state_.memory().poll(now.steady_ns);  // A real node has a thread for this.
  traffic_.sample(perimeters_, now);
  const std::lock_guard lock(mutex_);
  sample();
  watch_full_disk();
  watch_full_memory();
  if (env_.is_member()) watch_lag();
  const std::string stall = find_stall();
  const bool is_stalled = !stall.empty();
  if (is_stalled == was_stalled_) return 0;
  was_stalled_ = is_stalled;
  if (was_stalled_)
    log(LogLevel::warning, "node", "this node is not making progress: {}", stall);
  else
    log(LogLevel::info, "node", "this node is making progress again");
  return 0;
}

/// Heartbeats keep a session and its replies while requests are rejected, so a user could keep the memory full.
void HealthMonitor::watch_full_memory() {
  constexpr std::uint64_t min_held_bytes = 4U << 20U;
  if (!log_.member().leadership().memory_full.load(std::memory_order_relaxed) || state_.halted_before()) return;
  Execution& execution = state_.execution();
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

void HealthMonitor::watch_full_disk() {
  constexpr std::uint64_t max_wait_ms = 5000;
  BatchPool& pool = state_.execution().pool();
  const std::uint64_t durable = pool.durable().read();
  const bool is_blocked = log_.lacks_space() && durable < pool.sealed();
  full_disk_.update(static_cast<std::uint64_t>(now_ns_ / 1'000'000), is_blocked, durable);
  const bool rejects = full_disk_.current_ms() >= max_wait_ms;
  if (rejects_requests_.exchange(rejects, std::memory_order_relaxed) == rejects) return;
  for (const auto& runner : runners_) runner->notify();
  if (!rejects) return log(LogLevel::info, "node", "the disk no longer blocks requests");
  log(LogLevel::error, "node",
      "{}: the disk is full, so this node rejects all requests; enlarge the disk or delete unrelated files, "
      "but no journal segments or snapshots; the node then resumes without a restart",
      env_.config.data);
}

/// A stall or a lag has already lasted for seconds when it is reported. Any other problem counts only if it outlasts a
/// normal election.
void HealthMonitor::watch_lag() {
  const std::uint64_t patience_ms = std::max<std::uint64_t>(3000, 3 * std::uint64_t{env_.config.election_ms});
  const cluster::MemberHealth member = log_.replicator().health();
  std::string problem = log_.replicator().fetching() ? "the node is fetching a snapshot" : find_stall();
  const bool is_certain = !problem.empty() || member.is_stalled || member.problem == cluster::behind_problem;
  if (problem.empty()) problem = member.is_stale(now_ns_) ? "replication is not running" : member.problem;
  unhealthy_.update(static_cast<std::uint64_t>(now_ns_ / 1'000'000), !problem.empty(), 0);
  const bool is_behind = !state_.is_log_only() && (is_certain || unhealthy_.current_ms() >= patience_ms);
  if (is_behind_.exchange(is_behind, std::memory_order_relaxed) == is_behind) return;
  for (const auto& runner : runners_) runner->notify();
  if (!is_behind) return log(LogLevel::info, "node", "this member serves subscriptions again");
  log(LogLevel::warning, "node", "this member ends its subscriptions until it has caught up: {}", problem);
}

void HealthMonitor::note_stopping() {
  const std::lock_guard lock(mutex_);
  is_stopping_ = true;
}

Health HealthMonitor::health() {
  const std::lock_guard lock(mutex_);
  sample();
  const std::string not_live = why_not_live();
  if (!not_live.empty()) return {not_live, not_live};
  if (is_stopping_) return {.not_ready = "the node is stopping"};

  std::string problem = why_not_replicating();
  if (!state_.fence() && !state_.halted_before()) return {.not_ready = std::move(problem)};
  return {.not_ready = state_.fence() ? "the node is fenced" : "the node is halted",
          .only_stores_log = problem.empty()};
}

bool HealthMonitor::is_stalled() {
  const std::lock_guard lock(mutex_);
  sample();
  return !find_stall().empty();
}

void HealthMonitor::sample() {
  now_ns_ = env_.clock.steady_ns();
  const auto now_ms = static_cast<std::uint64_t>(now_ns_ / 1'000'000);
  BatchPool& pool = state_.execution().pool();
  const std::uint64_t durable = pool.durable().read();
  const std::uint64_t executed = pool.executed_by_all();
  const ExecutorActivity activity = state_.activity();
  disk_.update(now_ms, durable < pool.sealed() && !log_.lacks_space(), durable);
  batches_.update(now_ms, executed < pool.committed().read(), executed + activity.messages);
  handlers_.update(now_ms, true, executed + activity.handlers + activity.local_work);
}

std::string HealthMonitor::find_stuck_thread(std::uint64_t limit_ms) const {
  for (std::uint32_t i = 0; i < env_.config.perimeters; ++i)
    if (runners_[i]->due_ns() < now_ns_ - static_cast<std::int64_t>(limit_ms) * 1'000'000)
      return fmt::format("thread '{}' is stuck", runners_[i]->name());
  return {};
}

/// Omits the actor's key, because the health checks need no credentials.
std::string HealthMonitor::with_running_handler(const char* problem) const {
  const std::optional<InvocationInfo> running = state_.running_invocation();
  if (!running) return problem;
  return fmt::format("{} in {}", problem,
                     fmt::to_string(describe_invocation(env_.application, *running, /*shows_key=*/false)));
}

std::string HealthMonitor::find_stall() const {
  if (disk_.current_ms() >= stall_limit_ms) return "the disk has stalled";
  if (batches_.current_ms() >= stall_limit_ms) return with_running_handler("the executors have stalled");
  return find_stuck_thread(stall_limit_ms);
}

std::string HealthMonitor::why_not_live() const {
  if (log_.failed()) return log_.failure().message;
  if (is_stopping_) return {};
  // Wait longer than the handler timeout, so that the watchdog can record a looping handler before the node is reported
  // as not live.
  const std::uint64_t handler_ms = env_.config.handler_timeout_ms;
  const std::uint64_t limit_ms = std::max<std::uint64_t>(handler_ms, 10'000) * 3 / 2;
  const bool may_run_handlers = handler_ms == 0 || handlers_.current_ms() < limit_ms;
  if (!may_run_handlers && batches_.current_ms() >= limit_ms) return with_running_handler("the executors are stuck");
  return find_stuck_thread(limit_ms);
}

std::string HealthMonitor::why_not_replicating() const {
  if (log_.lacks_space()) return "the disk is full";
  if (std::string stall = find_stall(); !stall.empty()) return stall;
  const cluster::Replicator& replicator = log_.replicator();
  if (replicator.wants_reopening()) return "the node is restarting";
  const cluster::MemberHealth member = replicator.health();
  if (member.is_stale(now_ns_)) return "replication is not running, so the status is out of date";
  return std::string(replicator.fetching() ? "the node is fetching a snapshot" : member.problem);
}

}  // namespace lockstep
