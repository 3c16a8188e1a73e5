// SPDX-License-Identifier: Apache-2.0
#include "server/thread_layout.hpp"

#include <fmt/format.h>

#include <algorithm>
#include <thread>

namespace lockstep {

ThreadLayout::ThreadLayout(const NodeConfig& config) : pin_(config.pin) {
  const std::uint32_t cores = std::max(1U, std::thread::hardware_concurrency());
  executors_ = config.executors != 0 ? config.executors : std::min(64U, cores - std::min(cores - 1, config.perimeters));
  own_threads_ = config.threads == "auto" ? cores > 1 : config.threads == "dedicated";
  const std::uint32_t threads = own_threads_ ? executors_ + config.perimeters : 1;
  spin_ns_ = config.spin_us >= 0 ? config.spin_us * 1000 : (threads < cores ? 20'000 : 0);
}

std::vector<std::unique_ptr<Runner>> ThreadLayout::make_runners(
    const NodeAgents& agents, Clock& clock, std::span<const std::unique_ptr<io::Reactor>> reactors) const {
  std::vector<Agent*> first = agents.storage;
  first.insert(first.begin(), agents.perimeters[0]);
  if (!own_threads_) {
    first.insert(first.end(), agents.executors.begin(), agents.executors.end());
    if (agents.snapshots != nullptr) first.push_back(agents.snapshots);
  }

  std::vector<std::unique_ptr<Runner>> runners;
  const auto add = [&](std::string name, io::Reactor* reactor, std::vector<Agent*> polled) {
    const RunnerOptions options{std::move(name), pin_ ? static_cast<int>(runners.size()) : -1, spin_ns_};
    runners.push_back(std::make_unique<Runner>(options, clock, reactor, std::move(polled)));
  };
  add("perimeter", reactors[0].get(), std::move(first));
  for (std::size_t i = 1; i < agents.perimeters.size(); ++i)
    add(fmt::format("perimeter-{}", i), reactors[i].get(), {agents.perimeters[i]});
  for (std::size_t i = 0; own_threads_ && i < agents.executors.size(); ++i)
    add(fmt::format("executor-{}", i), nullptr, {agents.executors[i]});
  Runner::connect_peers(runners);
  if (!own_threads_ || agents.snapshots == nullptr) return runners;

  // The snapshot thread wakes executor threads after freeing snapshot buffer space, and thread 0 to request a state
  // hash. No thread wakes the snapshot thread, so snapshots add no system calls to request processing.
  std::vector<Runner*> peers{runners[0].get()};
  for (std::size_t i = agents.perimeters.size(); i < runners.size(); ++i) peers.push_back(runners[i].get());
  runners.push_back(
      std::make_unique<Runner>(RunnerOptions{.name = "snapshots"}, clock, nullptr, std::vector{agents.snapshots}));
  runners.back()->set_peers(std::move(peers));
  return runners;
}

}  // namespace lockstep
