// SPDX-License-Identifier: Apache-2.0
#include "runtime/perimeter/conversion.hpp"

#include <pthread.h>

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
