// SPDX-License-Identifier: Apache-2.0
#pragma once

/// Runs a complete node deterministically on the calling thread, with an in-memory disk, a fake network and a manual
/// clock.

#include <lockstep/actor.hpp>
#include <lockstep/resp.hpp>

#include <cstdint>
#include <memory>
#include <string>
#include <string_view>

#include "base/clock.hpp"
#include "journal/testing/memory_disk.hpp"
#include "runtime/testing/fake_network.hpp"
#include "server/node.hpp"

namespace lockstep::testing {

/// A reactor that borrows its disk and networks from the test. They must outlive it.
class SimulatedReactor final : public io::Reactor {
 public:
  SimulatedReactor(FakeNetwork& network, MemoryDisk& disk, io::Network* peers)
      : network_(network), disk_(disk), peers_(peers) {}
  io::Network& network() override { return network_; }
  io::Network* peers() override { return peers_; }
  Disk& disk() override { return disk_; }
  int run_once() override { return 0; }
  void wait(std::int64_t) override {}
  void wake() override {}
  [[nodiscard]] std::string_view backend() const override { return "simulated"; }

 private:
  FakeNetwork& network_;
  MemoryDisk& disk_;
  io::Network* peers_;
};

class SimulatedNode {
 public:
  static constexpr std::uint32_t resp_listener = 1;

  /// Opens a standalone node. Listener 0 serves native clients. A null `resp` disables RESP.
  SimulatedNode(const Application& application, const resp::Application* resp, MemoryDisk disk, ManualClock& clock,
                std::uint32_t executors, std::uint64_t snapshot_every_bytes = 0,
                Durability durability = Durability::fsync)
      : disk_(std::move(disk)) {
    NodeConfig config;
    config.durability = durability;
    config.executors = executors;
    config.snapshot_every_bytes = snapshot_every_bytes;
    open(application, resp, config, clock, nullptr);
  }
  /// Opens a cluster member. `config` sets its id and executor count.
  SimulatedNode(const Application& application, NodeConfig config, MemoryDisk disk, Clock& clock, io::Network& peers)
      : disk_(std::move(disk)) {
    open(application, nullptr, std::move(config), clock, &peers);
  }

  /// Returns the startup error, or an empty string on success.
  [[nodiscard]] const std::string& rejection() const { return rejection_; }
  [[nodiscard]] Node& node() { return *node_; }
  [[nodiscard]] FakeNetwork& network() { return network_; }
  [[nodiscard]] MemoryDisk& disk() { return disk_; }

  /// Polls until the node is idle or has failed.
  void settle(ManualClock& clock) {
    for (int idle = 0; idle < 20 && !node_->failed();) {
      idle = node_->poll_once() > 0 ? 0 : idle + 1;
      clock.advance(20'000);
    }
  }

 private:
  void open(const Application& application, const resp::Application* resp, NodeConfig config, Clock& clock,
            io::Network* peers) {
    disk_.shuffle_completions();
    config.data = "/node";
    if (resp != nullptr) config.resp = "127.0.0.1:0";
    config.admin = "";
    config.threads = "one";
    config.handler_timeout_ms = 0;  // Handler timeouts are meaningless in simulated time.
    config.segment_bytes = 1 << 20;
    config.max_batch_bytes = 64 << 10;
    config.max_frame_bytes = 32 << 10;
    config.batch_slabs = 8;
    config.snapshot_quota_bytes = 1 << 20;
    config.journal_kept_bytes = 0;
    config.genesis = {.shards = 8, .max_rounds = 64, .checkpoint_interval = 64, .seed = 5};
    const auto reactor = [this, peers]() -> Result<std::unique_ptr<io::Reactor>> {
      return std::make_unique<SimulatedReactor>(network_, disk_, peers);
    };
    auto opened = Node::open(application, resp, config, clock, reactor);
    if (opened) {
      node_ = std::move(*opened);
    } else {
      rejection_ = opened.error().message;
    }
  }

  FakeNetwork network_;
  MemoryDisk disk_;
  std::unique_ptr<Node> node_;
  std::string rejection_;
};

}  // namespace lockstep::testing
