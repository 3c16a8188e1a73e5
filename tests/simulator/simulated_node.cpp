// SPDX-License-Identifier: Apache-2.0
#include "tests/simulator/simulated_node.hpp"

#include <sys/mman.h>
#include <sys/stat.h>
#include <unistd.h>

#include <string_view>
#include <utility>

#include "lockstep/detail/assert.hpp"
#include "runtime/core/runner.hpp"

namespace lockstep::testing {
namespace {

/// An I/O event loop that borrows its disk and network from the test. They must outlive it.
class SimulatedReactor final : public io::Reactor {
 public:
  SimulatedReactor(FakeNetwork& network, MemoryDisk& disk) : network_(network), disk_(disk) {}
  io::Network& network() override { return network_; }
  Disk& disk() override { return disk_; }
  Disk& blocking_disk() override { return disk_; }
  int run_once() override { return 0; }
  void wait(std::int64_t) override {}
  void wake() override {}
  [[nodiscard]] std::string_view backend() const override { return "simulated"; }

 private:
  FakeNetwork& network_;
  MemoryDisk& disk_;
};

/// Returns the path of an in-memory cluster key file private to this process.
const std::string& key_file() {
  static const std::string path = [] {
    constexpr std::string_view key = "a key for all of the simulated";
    const int file = ::memfd_create("key", MFD_CLOEXEC);
    const bool created = ::write(file, key.data(), key.size()) == std::ssize(key) && ::fchmod(file, S_IRUSR) == 0;
    LOCKSTEP_ASSERT(created, "creating the cluster key file must succeed");
    return fmt::format("/proc/self/fd/{}", file);
  }();
  return path;
}

}  // namespace

SimulatedNode::SimulatedNode(const Application& application, const detail::CodecFactory& resp, NodeConfig config,
                             MemoryDisk disk, Clock& clock, FakeNetwork* host, ReleaseHandover* handover,
                             const std::function<void(MemoryDisk&)>& before_open)
    : disk_(std::move(disk)) {
  disk_.shuffle_completions();
  if (before_open) before_open(disk_);
  config.data = "/node";
  config.make_resp_codec = resp;
  if (resp != nullptr) config.resp = "127.0.0.1:0";
  config.admin = "";
  // These are the automatic layouts of a small host and of a larger one.
  config.threads = config.executors == 1 ? "shared" : "dedicated";
  config.perimeters = std::max(config.perimeters, 1U);
  config.is_simulated = true;
  if (config.cluster_node != 0) config.cluster_key = key_file();
  config.seed = 5;
  config.route_seed = config.route_seed.value_or(0);
  config.hash_secret = test_hash_secret;
  const auto reactor = [&](const io::ReactorOptions&) -> Result<std::unique_ptr<io::Reactor>> {
    networks_.push_back(networks_.empty() && host != nullptr ? host : &own_networks_.emplace_back());
    return std::make_unique<SimulatedReactor>(*networks_.back(), disk_);
  };
  auto opened = Node::open(application, config, clock, reactor, {}, handover);
  config_ = std::move(config);
  if (opened) {
    node_ = std::move(*opened);
  } else {
    rejection_ = opened.error().message;
  }
}

int SimulatedNode::poll() {
  int done = 0;
  for (const auto& runner : node_->runners()) done += runner->poll();
  return done;
}

}  // namespace lockstep::testing
