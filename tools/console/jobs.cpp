// SPDX-License-Identifier: Apache-2.0
#include "tools/console/jobs.hpp"

#include <fmt/format.h>

#include <algorithm>
#include <new>
#include <utility>

#include "base/exit_code.hpp"
#include "base/host_limits.hpp"
#include "server/host/memory_monitor.hpp"

namespace lockstep::console {
namespace {

using namespace std::chrono_literals;

constexpr std::size_t max_jobs = 16;
constexpr std::ptrdiff_t max_running_replays = 2;
constexpr std::ptrdiff_t max_running_others = 4;
constexpr std::uint64_t max_job_output_bytes = 8 << 20;
/// The page of the cluster must work on a full node. Its command shares most of these bytes with the node.
constexpr std::uint64_t small_job_bytes = 24 << 20;
constexpr std::uint64_t fastest_growth_bytes_per_ms = 8 << 20;
constexpr auto job_poll_timeout = 10s;
constexpr auto idle_command_timeout = 120s;
/// Time that a cancelled request to the `paused-replay` process gets to finish. Killing that process at once would
/// discard its replayed state, which later requests reuse.
constexpr auto cancelled_request_timeout = 1s;

}  // namespace

std::chrono::milliseconds memory_check_interval(std::uint64_t headroom_bytes) {
  constexpr std::uint64_t max_interval_ms = 500;  // Other processes can lower the limit.
  return std::chrono::milliseconds(std::min(headroom_bytes / fastest_growth_bytes_per_ms, max_interval_ms));
}

Jobs::~Jobs() {
  {
    const std::lock_guard lock(mutex_);
    is_stopping_ = true;
  }
  changed_.notify_all();
  if (thread_.joinable()) thread_.join();
}

std::optional<JobStatus> Jobs::poll(const std::string& id, JobCommand command) {
  std::unique_lock lock(mutex_);
  if (!thread_.joinable()) thread_ = std::thread(&Jobs::run, this);
  auto job = std::ranges::find(jobs_, id, &Job::id);
  if (job == jobs_.end()) {
    if (jobs_.size() >= max_jobs || is_suspended_) return std::nullopt;
    job = jobs_.insert(jobs_.end(), {id, std::move(command)});
    changed_.notify_all();
  }
  if (!job->is_cancelled) job->expiry = std::chrono::steady_clock::now() + job_poll_timeout;
  const bool has_ended = changed_.wait_for(lock, 250ms, [&] {
    job = std::ranges::find(jobs_, id, &Job::id);
    return job == jobs_.end() || job->status.exit_status;
  });
  if (!has_ended) return JobStatus{.is_waiting = !job->process, .errors = job->process ? job->process->errors() : ""};
  if (job == jobs_.end())
    return JobStatus{.exit_status = static_cast<int>(ExitCode::incomplete), .errors = "the command was cancelled"};
  JobStatus status = std::move(job->status);
  jobs_.erase(job);
  return status;
}

void Jobs::cancel(const std::string& id) {
  const std::lock_guard lock(mutex_);
  const auto job = std::ranges::find(jobs_, id, &Job::id);
  if (job == jobs_.end() || job->is_cancelled) return;
  job->is_cancelled = true;
  const bool is_request = job->process && !job->command.request.empty();
  job->expiry = std::chrono::steady_clock::now() + (is_request ? cancelled_request_timeout : 0s);
}

void Jobs::set_suspended(bool is_suspended) {
  const std::lock_guard lock(mutex_);
  is_suspended_ = is_suspended;
  changed_.notify_all();
}

void Jobs::advance_all() {
  const Time now = is_suspended_ ? Time::max() : std::chrono::steady_clock::now();
  for (Job& job : jobs_) advance(job, now);
  std::erase_if(jobs_, [&](const Job& job) { return now >= job.expiry; });
  if (idle_ && (now >= idle_expiry_ || idle_->poll())) ended_.push_back(std::move(idle_));
  enforce_memory_limit();
}

void Jobs::run() {
  for (std::unique_lock lock(mutex_); !is_stopping_;) {
    try {
      advance_all();
    } catch (const std::bad_alloc&) {  // Drop all jobs, so that a large result cannot crash the node.
      jobs_.clear();
    }
    changed_.notify_all();
    if (auto ended = std::exchange(ended_, {}); !ended.empty()) {
      lock.unlock();
      ended.clear();
      lock.lock();
    } else {
      changed_.wait_for(lock, jobs_.empty() ? 1000ms : 10ms);
    }
  }
}

/// Starts a job unless too many of its kind are running.
void Jobs::start(Job& job) {
  const JobCommand& command = job.command;
  const auto running = [&](auto is_counted) {
    return std::ranges::count_if(jobs_, [&](const Job& each) { return each.process && is_counted(each.command); });
  };
  if (running([&](const JobCommand& each) { return each.replays == command.replays; }) >=
      (command.replays ? max_running_replays : max_running_others))
    return;
  const bool is_request = !command.request.empty();
  if (is_request && running([](const JobCommand& each) { return !each.request.empty(); }) != 0) return;
  auto process = is_request && idle_ ? std::move(idle_) : CommandProcess::start(command.arguments, command.replays);
  if (!process) return abort(job, process.error().message);
  job.process = std::move(*process);
  if (is_request) job.process->send(command.request);
}

void Jobs::advance(Job& job, Time now) {
  if (now >= job.expiry) return abort(job, "the command was cancelled");
  if (!job.process && !job.status.exit_status) start(job);
  if (!job.process) return;
  const std::optional<int> status = job.process->poll();
  if (job.process->output_bytes() > max_job_output_bytes)
    return abort(job,
                 fmt::format("the result is larger than {} MiB; use the command line", max_job_output_bytes >> 20));
  if (!status) return;
  job.status = {status, false, job.process->output(), job.process->errors()};
  if (*status > 128) job.status.errors += fmt::format("the command ended with signal {}\n", *status - 128);
  if (job.is_cancelled) job.expiry = now;
  if (job.process->has_exited()) return ended_.push_back(std::move(job.process));
  idle_ = std::move(job.process);
  idle_expiry_ = now + idle_command_timeout;
}

/// Kills a child process if the children together use more than half of the memory available to them. In a container,
/// exceeding the memory limit could kill all processes, including the node.
void Jobs::enforce_memory_limit() {
  const Time now = std::chrono::steady_clock::now();
  if ((jobs_.empty() && !idle_) || now < next_memory_check_) return;
  std::uint64_t total_bytes = idle_ ? idle_->memory_bytes() : 0, largest_bytes = 0;
  Job* largest = nullptr;
  for (Job& job : jobs_) {
    const std::uint64_t bytes = job.process ? job.process->memory_bytes() : 0;
    total_bytes += bytes;
    if (bytes <= largest_bytes) continue;
    largest_bytes = bytes;
    largest = &job;
  }

  const std::uint64_t available_bytes =
      std::min(MemoryBudget{read_memory_use()}.spare_bytes() + total_bytes, host_limits().memory_bytes);
  const std::uint64_t limit_bytes = std::max(available_bytes / 2, small_job_bytes);
  if (total_bytes <= limit_bytes) {
    next_memory_check_ = now + memory_check_interval(limit_bytes - total_bytes);
    return;
  }
  if (idle_) return ended_.push_back(std::move(idle_));
  abort(*largest, fmt::format("the replay needs more than the {} MiB that this host can spare; copy the data with "
                              "`journal cut`, and run `ui` on a larger machine",
                              limit_bytes >> 20));
}

void Jobs::abort(Job& job, const std::string& reason) {
  if (job.process) ended_.push_back(std::move(job.process));
  job.status = {.exit_status = static_cast<int>(ExitCode::system_error), .errors = reason};
}

}  // namespace lockstep::console
