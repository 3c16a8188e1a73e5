// SPDX-License-Identifier: Apache-2.0
#include "clients/cpp/core.hpp"

#include <poll.h>
#include <pthread.h>
#include <sys/epoll.h>

#include <cerrno>
#include <system_error>
#include <utility>

namespace lockstep::client {
namespace {

/// Returns a number that differs between a process and its children. Unlike getpid(), it makes no system call.
std::uint32_t fork_depth() {
  static std::uint32_t depth = 0;  // Written only in a new child, which has one thread.
  [[maybe_unused]] static const int registered = ::pthread_atfork(nullptr, nullptr, [] { ++depth; });
  return depth;
}

}  // namespace

ClientResult<Channel::Shared> prepare_channels(const ClientOptions& options) {
  auto tls = TlsContext::create(options.security);
  if (!tls) return std::unexpected(make_error(ClientError::Kind::misuse, std::move(tls.error())));
  Descriptor epoll(::epoll_create1(EPOLL_CLOEXEC));
  if (!epoll.is_open())
    return std::unexpected(make_error(ClientError::Kind::unreachable,
                                      "cannot create an epoll descriptor: " + std::generic_category().message(errno)));
  return Channel::Shared{options, std::move(*tls), NodeList({options.host, options.port}, options.others),
                         std::move(epoll)};
}

Core::Core(Channel::Shared shared)
    : shared_(std::move(shared)), requests_(shared_), subscriber_(shared_), owner_(fork_depth()) {}

ClientResult<void> Core::require_owner() const {
  if (owner_ == fork_depth()) [[likely]]
    return {};
  return std::unexpected(make_error(ClientError::Kind::misuse,
                                    "the client belongs to the parent process; create a new client after fork()"));
}

void Core::wait(Instant until) const {
  pollfd entry{shared_.epoll.get(), POLLIN, 0};
  if (const int wait_ms = poll_timeout_ms(std::min(until, deadline())); wait_ms != 0) ::poll(&entry, 1, wait_ms);
}

}  // namespace lockstep::client
