// SPDX-License-Identifier: Apache-2.0
#include "tools/cli/dev/reserved_port.hpp"

#include <arpa/inet.h>
#include <sys/socket.h>
#include <sys/un.h>

namespace lockstep {

std::optional<ReservedPort> ReservedPort::take(std::uint16_t port) {
  ReservedPort made;
  made.socket_.reset(::socket(AF_INET, SOCK_STREAM | SOCK_CLOEXEC, 0));
  const int fd = made.socket_.get(), on = 1;
  sockaddr_in at{};
  at.sin_family = AF_INET;
  at.sin_port = htons(port);
  at.sin_addr.s_addr = htonl(INADDR_LOOPBACK);
  socklen_t bytes = sizeof at;
  // SO_REUSEADDR allows a fixed port whose earlier connections are in TIME_WAIT. It is not set for port 0, because the
  // kernel could then pick a port that is already bound.
  if (port != 0) ::setsockopt(fd, SOL_SOCKET, SO_REUSEADDR, &on, sizeof on);
  if (::bind(fd, reinterpret_cast<sockaddr*>(&at), bytes) != 0 ||
      ::getsockname(fd, reinterpret_cast<sockaddr*>(&at), &bytes) != 0 ||
      ::setsockopt(fd, SOL_SOCKET, SO_REUSEADDR, &on, sizeof on) != 0)
    return std::nullopt;
  made.port_ = ntohs(at.sin_port);

  made.claim_.reset(::socket(AF_UNIX, SOCK_STREAM | SOCK_CLOEXEC, 0));
  sockaddr_un name{};
  name.sun_family = AF_UNIX;
  ("lockstep-dev-" + made.address()).copy(name.sun_path + 1, sizeof name.sun_path - 1);
  if (::bind(made.claim_.get(), reinterpret_cast<sockaddr*>(&name), sizeof name) != 0) return std::nullopt;
  return made;
}

}  // namespace lockstep
