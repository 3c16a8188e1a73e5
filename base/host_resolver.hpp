// SPDX-License-Identifier: Apache-2.0
#pragma once

/// Resolves host names. getaddrinfo(3) has no timeout and cannot be cancelled, so each lookup runs on a detached
/// thread.

#include <chrono>
#include <functional>
#include <future>
#include <string>
#include <vector>

#include "base/error.hpp"

namespace lockstep {

/// One or more numeric addresses, IPv4 before IPv6.
using HostAddresses = Result<std::vector<std::string>>;

/// Resolves a host name or a numeric address. Blocks until the name service answers. Thread-safe.
[[nodiscard]] HostAddresses resolve_host(const std::string& host);
/// Starts resolve_host() on a new thread. The result for a numeric address is ready at once. Thread-safe.
[[nodiscard]] std::future<HostAddresses> start_host_lookup(const std::string& host);

/// Tracks the addresses of one host. A failed lookup keeps the previous addresses, so that an outage of the name
/// service does not prevent reconnecting. Not thread-safe.
class HostResolver {
 public:
  using StartLookup = std::function<std::future<HostAddresses>(const std::string&)>;

  explicit HostResolver(std::string host, StartLookup start = start_host_lookup);

  /// Starts a lookup, unless one is running.
  void refresh();
  /// Waits up to `timeout` for the running lookup, and returns the newest known addresses. Fails with `busy` until the
  /// first lookup finishes.
  const HostAddresses& addresses(std::chrono::nanoseconds timeout = {});
  /// Returns true from refresh() until addresses() has taken the result of the lookup.
  [[nodiscard]] bool is_refreshing() const { return lookup_.valid(); }
  [[nodiscard]] const std::string& host() const { return host_; }

 private:
  std::string host_;
  StartLookup start_;
  std::future<HostAddresses> lookup_;
  HostAddresses known_;
};

}  // namespace lockstep
