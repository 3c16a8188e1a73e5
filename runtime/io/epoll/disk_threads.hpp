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
#include "journal/disk/pacer.hpp"
#include "journal/disk/posix_disk.hpp"

namespace lockstep::io {

/// The Disk given to one background task. It supports only blocking calls, and shares no state with the event loop's
/// Disk.
class BackgroundDisk final : public PosixFiles {
 public:
  void close(FileId file) override;
  Result<std::size_t> read(FileId file, std::uint64_t offset, std::span<std::byte> into) override;
  Result<void> write(FileId file, std::uint64_t offset, std::span<const std::byte> bytes) override;
  void pace_with(Pacer& pacer) override { pacer_ = &pacer; }
  void free_gradually(FileId file) override;

  void submit_write(FileId, std::uint64_t, std::span<const iovec>, std::uint64_t, WriteMode) override { reject(); }
  void submit_sync(FileId, std::uint64_t) override { reject(); }
  void submit_background(std::function<Result<void>(Disk&)>, std::uint64_t) override { reject(); }
  std::span<const DiskCompletion> poll() override { reject(); }

 private:
  [[noreturn]] static void reject();
  /// Sleeps if the rate limiter (Pacer) requires it, then returns how many bytes the next I/O call may transfer. Fails
  /// if the background task was cancelled.
  [[nodiscard]] Result<std::size_t> next_request(std::size_t remaining_bytes);
  [[nodiscard]] bool is_paced() const { return pacer_ != nullptr && pacer_->mode() == Pacer::Mode::paced; }

  Pacer* pacer_ = nullptr;
};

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
