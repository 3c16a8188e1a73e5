// SPDX-License-Identifier: Apache-2.0
#include "runtime/perimeter/conversion.hpp"

#include <pthread.h>
#include <sched.h>
#include <unistd.h>

#include <chrono>
#include <system_error>
#include <utility>

#include "base/log.hpp"
#include "lockstep/detail/assert.hpp"

namespace lockstep {

void ConversionRunner::start(std::shared_ptr<Conversion> conversion) {
  LOCKSTEP_ASSERT(!is_busy() && !conversion->is_done, "a conversion must run once, and alone");
  running_ = std::move(conversion);
  if (!uses_thread_) return;
  try {
    thread_ = std::async(std::launch::async, [running = running_.get()] {
      pthread_setname_np(pthread_self(), "conversion");
      // The client I/O thread may be pinned. The main thread never is.
      if (cpu_set_t cpus; sched_getaffinity(getpid(), sizeof cpus, &cpus) == 0)
        sched_setaffinity(0, sizeof cpus, &cpus);
      running->run();
    });
  } catch (const std::system_error& error) {
    if (!std::exchange(has_warned_, true))
      log(LogLevel::warning, "io",
          "cannot start a thread for a large JSON message, which delays other clients: {}; raise the limit on threads",
          error.what());
  }
}

bool ConversionRunner::poll() {
  if (!is_busy()) return false;
  if (thread_.valid() && thread_.wait_for(std::chrono::seconds(0)) != std::future_status::ready) return false;
  thread_.valid() ? thread_.get() : running_->run();
  running_->is_done = true;
  running_.reset();
  return true;
}

}  // namespace lockstep
