// SPDX-License-Identifier: Apache-2.0
#pragma once

/// Runs the console's commands in child processes, and limits their number, output and memory. A browser polls each of
/// its jobs. A job that is no longer polled ends, so a closed tab leaves no replay running. Thread-safe.

#include <chrono>
#include <condition_variable>
#include <cstdint>
#include <list>
#include <memory>
#include <mutex>
#include <optional>
#include <string>
#include <thread>
#include <vector>

#include "tools/console/command_process.hpp"

namespace lockstep::console {

struct JobCommand {
  std::vector<std::string> arguments;
  bool replays = false;  ///< The command replays the journal, so it holds a copy of the state in memory.
  /// If not empty, the job sends this line to a long-running process instead of running a command to its end. All such
  /// jobs share one process, so they must have the same arguments.
  std::string request = {};
};

struct JobStatus {
  std::optional<int> exit_status = {};  ///< Empty while the job waits or runs.
  bool is_waiting = false;
  std::string output = {};
  std::string errors = {};  ///< The end of stderr, including the progress lines (tools/cli/progress.hpp).
};

/// Returns the time until the next check of the children's memory, which is `headroom_bytes` below its limit. A check
/// opens many files, so none is made before children that grow by 8 MiB per millisecond could reach the limit.
[[nodiscard]] std::chrono::milliseconds memory_check_interval(std::uint64_t headroom_bytes);

class Jobs {
 public:
  Jobs() = default;
  ~Jobs();
  Jobs(const Jobs&) = delete;
  Jobs& operator=(const Jobs&) = delete;

  /// Starts the job `id` unless it exists, and waits a quarter of a second for its end. Returns nullopt if there are
  /// too many jobs, or while jobs are suspended.
  [[nodiscard]] std::optional<JobStatus> poll(const std::string& id, JobCommand command);
  void cancel(const std::string& id);
  /// Suspending cancels all jobs, which wakes any waiting poll(). No new job starts until the suspension ends.
  void set_suspended(bool is_suspended);

 private:
  using Time = std::chrono::steady_clock::time_point;

  struct Job {
    std::string id;
    JobCommand command;
    Time expiry = {};
    bool is_cancelled = false;
    std::unique_ptr<CommandProcess> process = {};
    JobStatus status = {};
  };

  void run();
  void advance_all();
  void start(Job& job);
  void advance(Job& job, Time now);
  void enforce_memory_limit();
  void abort(Job& job, const std::string& reason);

  std::mutex mutex_;  // Guards all members.
  std::condition_variable changed_;
  std::list<Job> jobs_;                   // Oldest first.
  std::unique_ptr<CommandProcess> idle_;  // The `paused-replay` process, kept for reuse while no job uses it.
  Time idle_expiry_;
  Time next_memory_check_;
  std::vector<std::unique_ptr<CommandProcess>> ended_;  // Destroyed outside the lock, as the destructor blocks.
  bool is_suspended_ = false;
  bool is_stopping_ = false;
  std::thread thread_;  // Starts with the first job.
};

}  // namespace lockstep::console
