// SPDX-License-Identifier: Apache-2.0
#pragma once

/// One run of a node in SimulatedMembers, from start to crash, with its disk and client network.

#include <cstdint>
#include <deque>
#include <functional>
#include <memory>
#include <string>
#include <vector>

#include "base/clock.hpp"
#include "journal/testing/memory_disk.hpp"
#include "runtime/testing/fake_network.hpp"
#include "server/node/node.hpp"

namespace lockstep::testing {

class SimulatedNode {
 public:
  static constexpr std::uint32_t resp_listener = 1;

  /// Starts a node on data directory "/node". Listener 0 serves the binary client
  /// protocol. A null `resp` disables the Redis protocol. `host` is the network of a member's first I/O thread, which
  /// also carries its peer connections. It is null for a standalone node.
  SimulatedNode(const Application& application, const detail::CodecFactory& resp, NodeConfig config, MemoryDisk disk,
                Clock& clock, FakeNetwork* host, ReleaseHandover* handover = nullptr,
                const std::function<void(MemoryDisk&)>& before_open = {});
  /// Resumes a stalled disk, because the node's destructor waits for in-flight I/O.
  ~SimulatedNode() { disk_.complete_only(UINT64_MAX); }

  /// Polls each thread of the node once. Returns the amount of work done.
  int poll();

  /// Returns the startup error, or an empty string on success.
  [[nodiscard]] const std::string& rejection() const { return rejection_; }
  [[nodiscard]] const NodeConfig& config() const { return config_; }
  [[nodiscard]] lockstep::Node& node() { return *node_; }
  /// Returns the network of the client I/O thread that serves the client with this number.
  [[nodiscard]] FakeNetwork& network(std::uint64_t client = 0) {
    const std::uint32_t first = config_.first_thread_with_clients();
    return network_of_thread(first + client % (networks_.size() - first));
  }
  [[nodiscard]] FakeNetwork& network_of_thread(std::size_t index) { return *networks_[index]; }
  [[nodiscard]] MemoryDisk& disk() { return disk_; }

 private:
  NodeConfig config_;
  std::deque<FakeNetwork> own_networks_;
  std::vector<FakeNetwork*> networks_;
  MemoryDisk disk_;
  std::unique_ptr<lockstep::Node> node_;
  std::string rejection_;
};

}  // namespace lockstep::testing
