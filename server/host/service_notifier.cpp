// SPDX-License-Identifier: Apache-2.0
#include "server/host/service_notifier.hpp"

#include <fmt/format.h>
#include <pthread.h>
#include <sys/socket.h>
#include <sys/un.h>

#include <algorithm>
#include <chrono>
#include <cstddef>
#include <cstdlib>
#include <utility>

#include "base/text.hpp"

namespace lockstep {
namespace {

std::string variable_or_empty(const char* name) {
  const char* const value = std::getenv(name);
  return value != nullptr ? value : "";
}

/// Returns the watchdog's timeout, or 0 if no watchdog monitors this process.
std::int64_t watchdog_timeout_us() {
  const std::string pid = variable_or_empty("WATCHDOG_PID");
  if (!pid.empty() && parse_decimal<pid_t>(pid) != ::getpid()) return 0;
  return parse_decimal<std::int64_t>(variable_or_empty("WATCHDOG_USEC")).value_or(0);
}

std::int64_t microseconds_on(clockid_t clock) {
  timespec now{};
  ::clock_gettime(clock, &now);
  return now.tv_sec * 1'000'000 + now.tv_nsec / 1000;
}

}  // namespace

ServiceNotifier::ServiceNotifier(std::function<bool()> is_live)
    : is_live_(std::move(is_live)), path_(variable_or_empty("NOTIFY_SOCKET")) {
  if (path_.empty()) return;
  if (path_[0] == '@') path_[0] = '\0';  // The abstract namespace; see unix(7).
  socket_.reset(::socket(AF_UNIX, SOCK_DGRAM | SOCK_NONBLOCK | SOCK_CLOEXEC, 0));
  pthread_getcpuclockid(pthread_self(), &cpu_clock_);
  const std::int64_t timeout_us = watchdog_timeout_us();
  const std::chrono::milliseconds interval(timeout_us > 0 ? std::clamp<std::int64_t>(timeout_us / 4000, 1, 1000)
                                                          : 1000);
  thread_.emplace("sd-notify", interval, [this, timeout_us] { keep_alive(timeout_us > 0); });
}

void ServiceNotifier::recovering() {
  extends_timeout_.store(true, std::memory_order_relaxed);
  send("STATUS=recovering\nEXTEND_TIMEOUT_USEC=60000000");
}

void ServiceNotifier::ready(std::string_view status) {
  extends_timeout_.store(false, std::memory_order_relaxed);
  send(fmt::format("READY=1\nSTATUS={}", status));
}

void ServiceNotifier::reloading() const {
  send(fmt::format("RELOADING=1\nMONOTONIC_USEC={}", microseconds_on(CLOCK_MONOTONIC)));
}

void ServiceNotifier::stopping() {
  extends_timeout_.store(true, std::memory_order_relaxed);
  send("STOPPING=1\nSTATUS=stopping\nEXTEND_TIMEOUT_USEC=60000000");
}

void ServiceNotifier::send(std::string_view message) const {
  if (!socket_.is_open()) return;
  sockaddr_un address{.sun_family = AF_UNIX, .sun_path = {}};
  const std::size_t bytes = offsetof(sockaddr_un, sun_path) + path_.copy(address.sun_path, sizeof address.sun_path);
  ::sendto(socket_.get(), message.data(), message.size(), MSG_NOSIGNAL, reinterpret_cast<const sockaddr*>(&address),
           static_cast<socklen_t>(bytes));
}

void ServiceNotifier::keep_alive(bool has_watchdog) {
  if (extends_timeout_.load(std::memory_order_relaxed)) {
    const std::int64_t before_us = std::exchange(cpu_us_, microseconds_on(cpu_clock_));
    if (cpu_us_ == before_us) return;
    send("EXTEND_TIMEOUT_USEC=60000000");
  }
  if (has_watchdog && is_live_()) send("WATCHDOG=1");
}

}  // namespace lockstep
