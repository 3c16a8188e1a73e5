// SPDX-License-Identifier: Apache-2.0
#include "runtime/io/reactor.hpp"

#include <atomic>
#include <chrono>
#include <thread>

#include "base/log.hpp"
#include "journal/disk/posix_disk.hpp"
#include "runtime/io/epoll/epoll_reactor.hpp"
#include "runtime/io/io_caps.hpp"
#include "runtime/io/uring/uring_reactor.hpp"

namespace lockstep::io {
namespace {

Result<std::unique_ptr<Reactor>> make_uring(const ReactorOptions& options) {
  auto reactor = UringReactor::make(options);
  if (!reactor) return reactor;

  // No feature bit indicates multishot receive support, so probe it. A failure is not remembered, because the probe
  // may only have lacked memory. Relaxed: the flag publishes no other data.
  static std::atomic<bool> has_multishot_receive = false;
  if (!has_multishot_receive.load(std::memory_order_relaxed)) LOCKSTEP_TRY(try_multishot_receive());
  has_multishot_receive.store(true, std::memory_order_relaxed);
  return reactor;
}

/// Like make_uring(), but waits up to two seconds for locked memory. The kernel frees a closed ring in the background,
/// so the rings of a process that has just ended can still count against its user's RLIMIT_MEMLOCK.
Result<std::unique_ptr<Reactor>> make_uring_with_retries(const ReactorOptions& options) {
  constexpr int retries = 40;
  constexpr std::chrono::milliseconds pause{50};

  auto reactor = make_uring(options);
  for (int i = 0; i < retries && !reactor && reactor.error().code == ErrorCode::full; ++i) {
    std::this_thread::sleep_for(pause);
    reactor = make_uring(options);
  }
  return reactor;
}

}  // namespace

Disk& Reactor::blocking_disk() {
  static PosixDisk& shared = *new PosixDisk;  // Never destroyed, because threads may still use it at exit.
  return shared;
}

Result<std::unique_ptr<Reactor>> make_reactor(Backend backend, const ReactorOptions& options) {
  if (backend == Backend::epoll) return EpollReactor::make(options);
  if (backend == Backend::uring || options.sqpoll_cpu >= 0) return make_uring_with_retries(options);

  auto reactor = make_uring(options);
  if (reactor) return reactor;
  const std::string& reason = reactor.error().message;
  log(LogLevel::warning, "io", "{}{} Continuing with epoll (--io=auto).", reason, reason.ends_with('.') ? "" : ".");
  return EpollReactor::make(options);
}

}  // namespace lockstep::io
