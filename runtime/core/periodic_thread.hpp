// SPDX-License-Identifier: Apache-2.0
#pragma once

/// Calls a function on its own thread after each interval and after each wake(). The function may block.
/// The destructor waits for a call in progress. wake() is thread-safe and does not wait for the function.

#include <pthread.h>

#include <chrono>
#include <condition_variable>
#include <functional>
#include <mutex>
#include <thread>
#include <utility>

namespace lockstep {

class PeriodicThread {
 public:
  PeriodicThread(const char* name, std::chrono::milliseconds interval, std::function<void()> work)
      : interval_(interval), work_(std::move(work)), thread_([this](const std::stop_token& stop) { run(stop); }) {
    pthread_setname_np(thread_.native_handle(), name);
  }

  void wake() {
    const std::lock_guard lock(mutex_);
    is_woken_ = true;
    changed_.notify_one();
  }

 private:
  void run(const std::stop_token& stop) {
    for (std::unique_lock lock(mutex_);; lock.lock()) {
      changed_.wait_for(lock, stop, interval_, [this] { return std::exchange(is_woken_, false); });
      if (stop.stop_requested()) return;
      lock.unlock();
      work_();
    }
  }

  std::chrono::milliseconds interval_;
  std::function<void()> work_;
  std::mutex mutex_;  // Guards is_woken_.
  std::condition_variable_any changed_;
  bool is_woken_ = false;
  std::jthread thread_;
};

}  // namespace lockstep
