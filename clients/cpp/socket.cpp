// SPDX-License-Identifier: Apache-2.0
#include "clients/cpp/socket.hpp"

#include <poll.h>

#include <algorithm>
#include <cerrno>
#include <climits>
#include <utility>

#include "clients/cpp/connector.hpp"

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

}  // namespace lockstep::client
