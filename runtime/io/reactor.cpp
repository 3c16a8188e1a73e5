// SPDX-License-Identifier: Apache-2.0
#include "runtime/io/reactor.hpp"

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
  // No feature bit indicates multishot receive support, so probe it once per process.
  static const Result<void> receives = try_multishot_receive();
  if (!receives) return std::unexpected(receives.error());
  return reactor;
}

}  // namespace

Disk& Reactor::blocking_disk() {
  static PosixDisk& shared = *new PosixDisk;  // Never destroyed, because threads may still use it at exit.
  return shared;
}

Result<std::unique_ptr<Reactor>> make_reactor(Backend backend, const ReactorOptions& options) {
  if (backend == Backend::epoll) return EpollReactor::make(options);
  auto reactor = make_uring(options);
  if (reactor || backend != Backend::automatic || options.sqpoll_cpu >= 0) return reactor;
  const std::string& reason = reactor.error().message;
  log(LogLevel::warning, "io", "{}{} Continuing with epoll (--io=auto).", reason, reason.ends_with('.') ? "" : ".");
  return EpollReactor::make(options);
}

}  // namespace lockstep::io
