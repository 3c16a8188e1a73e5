// SPDX-License-Identifier: Apache-2.0
#include "clients/cpp/socket.hpp"

#include <fmt/format.h>
#include <netdb.h>
#include <netinet/in.h>
#include <netinet/tcp.h>
#include <poll.h>
#include <sys/socket.h>

#include <algorithm>
#include <cerrno>
#include <memory>
#include <system_error>

namespace lockstep::client {
namespace {

std::string errno_text(int error) {
  return std::generic_category().message(error);
}

/// Waits for poll(2) events. Returns 0 on timeout.
int wait_events(int descriptor, short events, Deadline deadline) {
  for (;;) {
    const auto left = std::chrono::ceil<std::chrono::milliseconds>(deadline - std::chrono::steady_clock::now()).count();
    pollfd entry{descriptor, events, 0};
    const int ready = ::poll(&entry, 1, static_cast<int>(std::clamp<std::int64_t>(left, 0, 3'600'000)));
    if (ready > 0) return entry.revents;
    if (ready == 0 && left <= 3'600'000) return 0;
    if (ready < 0 && errno != EINTR) return POLLERR;
  }
}

/// Returns 0 on success, or an errno value.
int finish_connect(int descriptor, const addrinfo& address, Deadline deadline) {
  if (::connect(descriptor, address.ai_addr, address.ai_addrlen) == 0) return 0;
  if (errno != EINPROGRESS && errno != EINTR) return errno;
  if (wait_events(descriptor, POLLOUT, deadline) == 0) return ETIMEDOUT;
  int error = 0;
  socklen_t size = sizeof error;
  return ::getsockopt(descriptor, SOL_SOCKET, SO_ERROR, &error, &size) == 0 ? error : errno;
}

}  // namespace

std::expected<ClientSocket, std::string> ClientSocket::connect(const std::string& host, std::uint16_t port,
                                                               Deadline deadline) {
  HostResolver resolver(host);
  return connect(resolver, port, deadline);
}

std::expected<ClientSocket, std::string> ClientSocket::connect(HostResolver& host, std::uint16_t port,
                                                               Deadline deadline) {
  using std::chrono::steady_clock;
  const bool is_known = host.addresses().has_value();
  host.refresh();
  // A slow name service must leave time to try the addresses from the previous lookup.
  const HostAddresses& addresses = host.addresses((deadline - steady_clock::now()) / (is_known ? 8 : 1));
  if (!addresses) return std::unexpected(addresses.error().message);

  addrinfo hints{};
  hints.ai_socktype = SOCK_STREAM;
  hints.ai_flags = AI_NUMERICHOST | AI_NUMERICSERV;
  int error = EINVAL;
  auto untried = std::ssize(*addresses);
  for (const std::string& address : *addresses) {
    const Deadline now = steady_clock::now();
    const Deadline share = now + (deadline - now) / untried--;
    addrinfo* at = nullptr;
    if (::getaddrinfo(address.c_str(), std::to_string(port).c_str(), &hints, &at) != 0) continue;
    const std::unique_ptr<addrinfo, decltype(&::freeaddrinfo)> owner(at, &::freeaddrinfo);
    ClientSocket socket(::socket(at->ai_family, at->ai_socktype | SOCK_NONBLOCK | SOCK_CLOEXEC, at->ai_protocol));
    error = socket.descriptor() < 0 ? errno : finish_connect(socket.descriptor(), *at, share);
    if (error != 0) continue;
    const int on = 1;
    ::setsockopt(socket.descriptor(), IPPROTO_TCP, TCP_NODELAY, &on, sizeof on);
    return socket;
  }
  return std::unexpected(fmt::format("cannot connect to {}:{}: {}", host.host(), port, errno_text(error)));
}

bool ClientSocket::wait(bool for_write, Deadline deadline) {
  return wait_events(descriptor(), static_cast<short>(POLLIN | (wants_write(for_write) ? POLLOUT : 0)), deadline) != 0;
}

}  // namespace lockstep::client
