// SPDX-License-Identifier: Apache-2.0
#pragma once

/// Opens a connection without blocking. Each Connector looks up the host name afresh and tries the addresses in
/// order. Not thread-safe.

#include <cstddef>
#include <cstdint>
#include <expected>
#include <optional>
#include <string>
#include <vector>

#include "base/descriptor.hpp"
#include "base/host_resolver.hpp"
#include "clients/cpp/socket.hpp"

namespace lockstep::client {

class Connector {
 public:
  using Outcome = std::expected<ClientSocket, std::string>;

  /// `host` must outlive the connector. `connect_by` is the deadline for both the name lookup and the connection.
  Connector(HostResolver& host, std::uint16_t port, Deadline now, Deadline connect_by);

  /// Returns nothing while the attempt continues. Call it again when descriptor() is writable, or at deadline().
  [[nodiscard]] std::optional<Outcome> process(Deadline now);
  /// Returns the socket to poll, or -1 while the host name is being resolved. process() may close this socket.
  [[nodiscard]] int descriptor() const { return socket_.get(); }
  [[nodiscard]] Deadline deadline() const { return wake_at_; }

 private:
  [[nodiscard]] Outcome connect_locally() const;
  [[nodiscard]] int start_next(Deadline now);
  [[nodiscard]] int status(Deadline now) const;

  HostResolver& host_;
  std::uint16_t port_;
  Deadline resolve_by_;
  Deadline connect_by_;
  Deadline wake_at_;
  std::vector<std::string> addresses_;
  std::size_t tried_ = 0;
  Descriptor socket_;
};

}  // namespace lockstep::client
