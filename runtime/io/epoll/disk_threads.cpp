// SPDX-License-Identifier: Apache-2.0
#include "runtime/io/epoll/disk_threads.hpp"

#include <pthread.h>

#include <csignal>
#include <utility>

#include "base/error.hpp"
#include "runtime/io/background_disk.hpp"

namespace lockstep::io {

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
  into.insert(into.end(), results_.begin(), results_.end());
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
