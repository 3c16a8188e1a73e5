// SPDX-License-Identifier: Apache-2.0
#pragma once

/// DialList chooses the numeric address for each attempt to connect to one peer. A peer may have several endpoints, and
/// a host name may have several addresses. Attempts rotate through all of them, and names are resolved again while
/// attempts continue. A wrong address is harmless, because the handshake verifies the node ID.
///
/// Never blocks. Single-threaded.

#include <cstdint>
#include <utility>
#include <vector>

#include "base/host_resolver.hpp"
#include "runtime/io/network.hpp"

namespace lockstep::cluster {

class DialList {
 public:
  static constexpr std::int64_t lookup_interval_ns = 500'000'000;

  DialList() = default;
  explicit DialList(HostResolver::StartLookup start) : start_(std::move(start)) {}

  /// Replaces the endpoints, of which there must be at least one. Duplicates are ignored.
  void set(const std::vector<io::Endpoint>& endpoints);
  /// Returns the next address to try, or the lookup error if no address is known.
  [[nodiscard]] Result<io::Endpoint> next(std::int64_t now_ns);
  /// Makes the following next() call return the same address again. Call after connecting successfully.
  void repeat_last() {
    if (!tried_.empty()) tried_.pop_back();
  }

 private:
  struct Target {
    HostResolver resolver;
    std::uint16_t port = 0;
    std::int64_t lookup_at_ns = 0;
  };

  HostResolver::StartLookup start_ = start_host_lookup;
  std::vector<Target> targets_;
  /// Addresses tried since the rotation last started over. They are stored by value, not as a list position, because
  /// name servers reorder their answers.
  std::vector<std::string> tried_;
};

}  // namespace lockstep::cluster
