// SPDX-License-Identifier: Apache-2.0
#pragma once

/// The nodes that a client knows: first the configured ones, then those that cluster members reported. Adding nodes
/// never invalidates an index or a reference. Not thread-safe.

#include <cstddef>
#include <deque>
#include <span>
#include <string_view>

#include "base/host_resolver.hpp"
#include "lockstep/client_types.hpp"

namespace lockstep::client {

class NodeList {
 public:
  struct Node {
    NodeAddress address;
    HostResolver resolver;
  };

  NodeList(const NodeAddress& first, std::span<const NodeAddress> others);

  /// Adds the unknown addresses from the payload of a `members` frame, which has one HOST:PORT per line. Ignores
  /// invalid lines.
  void learn(std::string_view members);

  [[nodiscard]] std::size_t size() const { return nodes_.size(); }
  [[nodiscard]] Node& operator[](std::size_t index) { return nodes_[index]; }

 private:
  void add(const NodeAddress& address);

  std::deque<Node> nodes_;
};

}  // namespace lockstep::client
