// SPDX-License-Identifier: Apache-2.0
#pragma once

/// Thread pool for blocking disk work. Only the thread that owns the Disk may call submit()
/// and collect(). Results arrive in completion order. The destructor waits for running jobs and drops queued jobs.

#include <atomic>
#include <condition_variable>
#include <cstdint>
#include <deque>
#include <functional>
#include <mutex>
#include <string>
#include <thread>
#include <vector>

#include "journal/disk/disk.hpp"

namespace lockstep::io {

/// There is one thread for each kind of background job: preallocating a segment, removing a segment's padding, file
/// I/O for peers, and storing Raft's term and vote. Storing a vote therefore never waits for a free thread.
inline constexpr unsigned background_disk_threads = 4;

class DiskThreads {
 public:
  /// Starts all threads now, so that reaching the host's thread limit causes a failure at startup, not during a write.
  /// `notify` runs on a worker thread after each job.
  DiskThreads(const std::string& name, unsigned threads, std::function<void()> notify);
  ~DiskThreads();
  DiskThreads(const DiskThreads&) = delete;
  DiskThreads& operator=(const DiskThreads&) = delete;

  void submit(std::function<std::int64_t()> job, std::uint64_t token);
  /// Appends results to `into` and returns true if there were any. Takes no lock if there are none.
  bool collect(std::vector<DiskCompletion>& into);

 private:
  struct Job {
    std::function<std::int64_t()> work;
    std::uint64_t token = 0;
  };

  void run(const std::stop_token& stop);

  const std::function<void()> notify_;

  std::mutex mutex_;
  std::condition_variable_any work_arrived_;
  std::deque<Job> jobs_;
  std::vector<DiskCompletion> results_;
  std::atomic<bool> has_results_{false};
  std::vector<std::jthread> threads_;
};

/// Runs `work` with a Disk that supports only blocking calls. Returns 0 or -errno; the error message is discarded.
[[nodiscard]] std::int64_t run_background(const std::function<Result<void>(Disk&)>& work);

}  // namespace lockstep::io
