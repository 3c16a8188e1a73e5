// SPDX-License-Identifier: Apache-2.0
#pragma once

/// ReservedPort reserves a loopback port for a child process, so that the port stays available while the child
/// restarts.

#include <cstdint>
#include <optional>
#include <string>

#include "base/descriptor.hpp"

namespace lockstep {

class ReservedPort {
 public:
  /// Returns nullopt if the port has a listener or is reserved. Port 0 picks a free port.
  [[nodiscard]] static std::optional<ReservedPort> take(std::uint16_t port);

  [[nodiscard]] std::uint16_t port() const { return port_; }
  [[nodiscard]] std::string address() const { return "127.0.0.1:" + std::to_string(port_); }

 private:
  std::uint16_t port_ = 0;
  /// Bound to the port, so that the kernel does not assign the port to another socket. It does not listen, so a server
  /// can bind with SO_REUSEADDR.
  Descriptor socket_;
  Descriptor claim_;  ///< Abstract Unix socket named after the port. Acts as a lock against other ReservedPorts.
};

}  // namespace lockstep
