// SPDX-License-Identifier: Apache-2.0
#pragma once

/// Calls a function on its own thread after each interval. The function may block. The destructor waits for a call in
/// progress.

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

 private:
  void run(const std::stop_token& stop) {
    for (std::unique_lock lock(mutex_);; lock.lock()) {
      stopped_.wait_for(lock, stop, interval_, [] { return false; });
      if (stop.stop_requested()) return;
      lock.unlock();
      work_();
    }
  }

  std::chrono::milliseconds interval_;
  std::function<void()> work_;
  std::mutex mutex_;
  std::condition_variable_any stopped_;
  std::jthread thread_;
};

}  // namespace lockstep
