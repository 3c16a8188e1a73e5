// SPDX-License-Identifier: Apache-2.0
#include "clients/cpp/socket.hpp"

#include <fmt/format.h>
#include <netdb.h>
#include <netinet/in.h>
#include <netinet/tcp.h>
#include <poll.h>
#include <sys/socket.h>
#include <sys/un.h>

#include <algorithm>
#include <cerrno>
#include <climits>
#include <memory>
#include <system_error>
#include <utility>

namespace lockstep::client {
namespace {

/// Waits for poll(2) events. Returns 0 on timeout.
int wait_events(int descriptor, short events, Deadline deadline) {
  for (;;) {
    pollfd entry{descriptor, events, 0};
    if (::poll(&entry, 1, poll_timeout_ms(deadline)) >= 0) return entry.revents;
    if (errno != EINTR) return POLLERR;
  }
}

}  // namespace

int poll_timeout_ms(Deadline deadline) {
  if (deadline == Deadline::max()) return -1;
  const auto left = std::chrono::ceil<std::chrono::milliseconds>(deadline - std::chrono::steady_clock::now());
  return static_cast<int>(std::clamp<std::int64_t>(left.count(), 0, INT_MAX));
}

std::expected<ClientSocket, std::string> ClientSocket::connect(const std::string& host, std::uint16_t port,
                                                               Deadline deadline) {
  HostResolver resolver(host);
  Connector connector(resolver, port, std::chrono::steady_clock::now(), deadline);
  for (;;) {
    if (auto outcome = connector.process(std::chrono::steady_clock::now())) return std::move(*outcome);
    wait_events(connector.descriptor(), POLLOUT, connector.deadline());
  }
}

bool ClientSocket::wait(bool for_write, Deadline deadline) {
  return wait_events(descriptor(), static_cast<short>(POLLIN | (wants_write(for_write) ? POLLOUT : 0)), deadline) != 0;
}

Connector::Connector(HostResolver& host, std::uint16_t port, Deadline now, Deadline connect_by)
    : host_(host),
      port_(port),
      // If an earlier lookup found addresses, wait only 1/8 of the time for the new lookup, then use those addresses.
      resolve_by_(host.addresses() ? now + (connect_by - now) / 8 : connect_by),
      connect_by_(connect_by) {
  if (!is_local(host.host())) host.refresh();
}

/// A Unix socket connects or fails at once.
Connector::Outcome Connector::connect_locally() const {
  sockaddr_un address{AF_UNIX, {}};
  const std::string path = host_.host().substr(host_.host().find(':') + 1);
  Descriptor socket(::socket(AF_UNIX, SOCK_STREAM | SOCK_NONBLOCK | SOCK_CLOEXEC, 0));
  if (path.copy(address.sun_path, sizeof address.sun_path) == sizeof address.sun_path)
    errno = ENAMETOOLONG;
  else if (socket.is_open() &&
           ::connect(socket.get(), reinterpret_cast<const sockaddr*>(&address), sizeof address) == 0)
    return ClientSocket(socket.release(), true);
  return std::unexpected(fmt::format("cannot connect to {}: {}", host_.host(), std::generic_category().message(errno)));
}

std::optional<Connector::Outcome> Connector::process(Deadline now) {
  if (is_local(host_.host())) return connect_locally();
  if (addresses_.empty()) {
    const HostAddresses& found = host_.addresses();
    wake_at_ = now + std::chrono::milliseconds(2);  // Poll the lookup, because it has no descriptor to wait for.
    if (host_.is_refreshing() && now < resolve_by_) return std::nullopt;
    if (!found) return std::unexpected(found.error().message);
    addresses_ = *found;
  }
  int error = socket_.is_open() ? status(now) : start_next(now);
  while (error != 0 && error != EINPROGRESS && tried_ != addresses_.size()) error = start_next(now);
  if (error == EINPROGRESS) return std::nullopt;
  if (error == 0) return ClientSocket(socket_.release());
  return std::unexpected(
      fmt::format("cannot connect to {}:{}: {}", host_.host(), port_, std::generic_category().message(error)));
}

/// Starts connecting to the next address. The remaining time is split equally among the untried addresses. Returns 0 if
/// connected, EINPROGRESS if the attempt is under way, or another errno if it failed.
int Connector::start_next(Deadline now) {
  wake_at_ = now + (connect_by_ - now) / static_cast<int>(addresses_.size() - tried_);
  addrinfo hints{};
  hints.ai_socktype = SOCK_STREAM;
  hints.ai_flags = AI_NUMERICHOST | AI_NUMERICSERV;
  addrinfo* at = nullptr;
  if (::getaddrinfo(addresses_[tried_++].c_str(), std::to_string(port_).c_str(), &hints, &at) != 0) return EINVAL;
  const std::unique_ptr<addrinfo, decltype(&::freeaddrinfo)> owner(at, &::freeaddrinfo);
  socket_.reset();
  socket_.reset(::socket(at->ai_family, at->ai_socktype | SOCK_NONBLOCK | SOCK_CLOEXEC, at->ai_protocol));
  if (!socket_.is_open()) return errno;
  const int on = 1;
  ::setsockopt(descriptor(), IPPROTO_TCP, TCP_NODELAY, &on, sizeof on);
  if (::connect(descriptor(), at->ai_addr, at->ai_addrlen) != 0 && errno != EINPROGRESS) return errno;
  return status(now);
}

/// Returns 0 if the socket is connected, EINPROGRESS if it is still connecting, or the errno of the failure.
int Connector::status(Deadline now) const {
  pollfd entry{descriptor(), POLLOUT, 0};
  if (::poll(&entry, 1, 0) <= 0) return now < wake_at_ ? EINPROGRESS : ETIMEDOUT;
  int error = 0;
  socklen_t size = sizeof error;
  return ::getsockopt(descriptor(), SOL_SOCKET, SO_ERROR, &error, &size) == 0 ? error : errno;
}

}  // namespace lockstep::client
