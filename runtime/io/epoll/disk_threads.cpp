// SPDX-License-Identifier: Apache-2.0
#include "runtime/io/epoll/disk_threads.hpp"

#include <fcntl.h>
#include <pthread.h>
#include <sys/stat.h>
#include <unistd.h>

#include <chrono>
#include <csignal>
#include <cstdlib>
#include <thread>
#include <utility>

#include "base/abort_process.hpp"
#include "base/error.hpp"
#include "lockstep/detail/assert.hpp"

namespace lockstep::io {
namespace {

constexpr std::chrono::microseconds pause_between_requests{500};

/// Returns true if the file is deleted and no other descriptor in any process refers to it. The test takes a write
/// lease, which Linux grants only to the sole user of a file. If another process opens the file meanwhile, Linux
/// signals the lease holder. That signal is set to SIGURG, which is ignored by default.
bool is_last_reference(int fd) {
  struct stat status{};
  return ::fstat(fd, &status) == 0 && status.st_nlink == 0 && ::fcntl(fd, F_SETSIG, SIGURG) == 0 &&
         ::fcntl(fd, F_SETLEASE, F_WRLCK) == 0 && ::fcntl(fd, F_SETLEASE, F_UNLCK) == 0;
}

}  // namespace

void BackgroundDisk::close(FileId file) {
  ::close(descriptor_of(file));
}

Result<std::size_t> BackgroundDisk::next_request(std::size_t remaining_bytes) {
  if (pacer_ == nullptr) return remaining_bytes;
  if (pacer_->mode() == Pacer::Mode::cancelled) return fail(ErrorCode::busy, "the background task was cancelled");
  const Pacer::Step step = pacer_->next(remaining_bytes);
  if (step.pauses) std::this_thread::sleep_for(pause_between_requests);
  return step.bytes;
}

Result<std::size_t> BackgroundDisk::read(FileId file, std::uint64_t offset, std::span<std::byte> into) {
  std::size_t done = 0;
  while (done < into.size()) {
    const std::size_t wanted = LOCKSTEP_TRY(next_request(into.size() - done));
    const std::size_t got = LOCKSTEP_TRY(PosixFiles::read(file, offset + done, into.subspan(done, wanted)));
    done += got;
    if (got < wanted) break;
  }
  return done;
}

Result<void> BackgroundDisk::write(FileId file, std::uint64_t offset, std::span<const std::byte> bytes) {
  for (std::size_t done = 0; done < bytes.size();) {
    const std::size_t wanted = LOCKSTEP_TRY(next_request(bytes.size() - done));
    LOCKSTEP_TRY(PosixFiles::write(file, offset + done, bytes.subspan(done, wanted)));
    done += wanted;
  }
  return {};
}

void BackgroundDisk::free_gradually(FileId file) {
  // The deleted file may be truncated only if no other process has it open. Wait 100 ms before checking that, so that
  // an open() which began before the deletion can finish.
  for (int i = 0; i < 20 && is_paced(); ++i) std::this_thread::sleep_for(std::chrono::milliseconds(5));
  if (!is_paced() || !is_last_reference(descriptor_of(file))) return;
  pacer_->forget_lag();
  for (std::uint64_t left = size(file).value_or(0); left > 0 && is_paced();) {
    left -= next_request(left).value_or(left);
    if (!truncate(file, left)) return;  // Closing the file will free its remaining blocks.
  }
}

void BackgroundDisk::reject() {
  LOCKSTEP_ASSERT(false, "background work must use only blocking Disk calls");
  abort_process();
}

DiskThreads::DiskThreads(const std::string& name, unsigned threads, std::function<void()> notify)
    : notify_(std::move(notify)) {
  // Block all signals while starting the workers. They inherit the mask, so they never receive a signal.
  sigset_t all, before;
  sigfillset(&all);
  pthread_sigmask(SIG_SETMASK, &all, &before);
  for (unsigned i = 0; i < threads; ++i) {
    threads_.emplace_back([this](const std::stop_token& stop) { run(stop); });
    pthread_setname_np(threads_.back().native_handle(), name.c_str());
  }
  pthread_sigmask(SIG_SETMASK, &before, nullptr);
}

DiskThreads::~DiskThreads() {
  for (std::jthread& thread : threads_) thread.request_stop();
}

void DiskThreads::submit(std::function<std::int64_t()> job, std::uint64_t token) {
  {
    const std::lock_guard lock(mutex_);
    jobs_.push_back({std::move(job), token});
  }
  work_arrived_.notify_one();
}

bool DiskThreads::collect(std::vector<DiskCompletion>& into) {
  // Pairs with the release store in run().
  if (!has_results_.load(std::memory_order_acquire)) return false;
  const std::lock_guard lock(mutex_);
  into.append_range(results_);
  results_.clear();
  has_results_.store(false, std::memory_order_relaxed);
  return true;
}

void DiskThreads::run(const std::stop_token& stop) {
  std::unique_lock lock(mutex_);
  while (work_arrived_.wait(lock, stop, [this] { return !jobs_.empty(); })) {
    if (stop.stop_requested()) return;
    const Job job = std::move(jobs_.front());
    jobs_.pop_front();
    lock.unlock();
    const std::int64_t result = job.work();
    lock.lock();
    results_.push_back({job.token, result});
    // Pairs with the acquire load in collect().
    has_results_.store(true, std::memory_order_release);
    lock.unlock();
    notify_();
    lock.lock();
  }
}

std::int64_t run_background(const std::function<Result<void>(Disk&)>& work) {
  BackgroundDisk disk;
  const Result<void> done = work(disk);
  return done ? 0 : -errno_of(done.error().code);
}

}  // namespace lockstep::io
