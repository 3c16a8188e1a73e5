// SPDX-License-Identifier: Apache-2.0
#include "server/config/thread_layout.hpp"

#include <fmt/format.h>

#include <algorithm>

namespace lockstep {
namespace {

/// The number of threads to allow for disk I/O, snapshots, HTTP, name resolution and watchdogs.
constexpr std::uint32_t background_threads = 21;

/// Returns the default number of executors: one per core, after leaving a core to each client I/O thread (perimeter)
/// and an eighth of the cores to the kernel. The count is reduced until the node needs at most half of the host's
/// thread limit, and its ring buffers at most a quarter of the memory. The maximum is 32, because the memory for rings
/// grows quadratically: each pair of executors needs two.
std::uint32_t automatic_executors(std::uint32_t perimeters, const HostLimits& host) {
  const auto fits = [&](std::uint64_t count) {
    const std::uint64_t ring_bytes = count * (count + 4ULL * perimeters) * (2 << 20);  // See Execution::memory_bytes().
    return count + perimeters + background_threads <= host.threads / 2 && ring_bytes <= host.memory_bytes / 4;
  };
  std::uint32_t executors = std::min(32U, host.cores - std::min(host.cores - 1, perimeters + host.cores / 8));
  while (executors > 1 && !fits(executors)) --executors;
  return executors;
}

}  // namespace

std::uint32_t perimeter_count(const NodeConfig& config, const HostLimits& host) {
  if (config.perimeters != 0) return config.perimeters;
  const std::uint32_t fewest = config.cluster_node != 0 && host.cores >= 8 ? 2 : 1;
  if (config.threads == "shared") return fewest;
  const auto affordable =
      std::min<std::uint64_t>({host.cores / 4, host.memory_bytes >> 30, host.open_files / 1024, host.threads / 64});
  return static_cast<std::uint32_t>(std::clamp<std::uint64_t>(affordable, fewest, 8));
}

ThreadLayout::ThreadLayout(const NodeConfig& config, HostLimits host) {
  const std::uint32_t perimeters = perimeter_count(config, host);
  if (std::erase(host.cpus, config.sqpoll_cpu) != 0 && host.cores > 1) --host.cores;
  executors_ = config.executors != 0 ? config.executors : automatic_executors(perimeters, host);
  // With so few cores, a wakeup for each batch costs more than running in parallel gains.
  is_shared_ = config.threads == "auto" ? host.cores <= 2 && executors_ == 1 : config.threads == "shared";
  const std::vector<TrustedIssuer> issuers = issuers_of(config);
  idle_threads_ = background_threads + (issuers.empty() ? 0 : 1);
  // A download has one thread, and another for its name lookup.
  idle_threads_ += 2 * static_cast<std::uint32_t>(std::ranges::count_if(issuers, &TrustedIssuer::has_url));
  busy_threads_ = perimeters + (is_shared_ ? 0 : executors_);
  takeover_ns_ = std::int64_t{config.heartbeat_ms()} * 1'000'000;
  spin_ns_ = config.spin_us >= 0 ? config.spin_us * 1000 : (!is_shared_ && busy_threads_ < host.cores ? 20'000 : 0);
  if (config.pin) pinned_cpus_ = host.cpus;
}

std::uint32_t ThreadLayout::max_threads() const {
  return busy_threads_ + idle_threads_;
}

std::vector<std::unique_ptr<Runner>> ThreadLayout::make_runners(
    const NodeAgents& agents, Clock& clock, std::span<const std::unique_ptr<io::Reactor>> reactors) const {
  std::vector<Agent*> first = agents.storage;
  first.insert(first.begin(), agents.perimeters[0]);

  std::vector<std::unique_ptr<Runner>> runners;
  const auto add = [&](std::string name, io::Reactor* reactor, std::vector<Agent*> polled,
                       std::vector<Agent*> executors) {
    const int cpu = runners.size() < pinned_cpus_.size() ? pinned_cpus_[runners.size()] : -1;
    const RunnerOptions options{std::move(name), cpu, spin_ns_, takeover_ns_};
    runners.push_back(std::make_unique<Runner>(options, clock, reactor, std::move(polled), std::move(executors)));
  };

  add("perimeter", reactors[0].get(), std::move(first), is_shared_ ? agents.executors : std::vector<Agent*>());
  runners[0]->set_monitors(agents.monitors);
  for (std::size_t i = 1; i < agents.perimeters.size(); ++i)
    add(fmt::format("perimeter-{}", i), reactors[i].get(), {agents.perimeters[i]}, {});
  for (std::size_t i = 0; !is_shared_ && i < agents.executors.size(); ++i)
    add(fmt::format("executor-{}", i), nullptr, {}, {agents.executors[i]});
  if (agents.tokens != nullptr)
    runners.push_back(
        std::make_unique<Runner>(RunnerOptions{.name = "tokens"}, clock, nullptr, std::vector{agents.tokens}));
  Runner::connect_peers(runners);
  if (agents.snapshots == nullptr) return runners;

  // The snapshot thread wakes the executor threads when it frees snapshot buffer space. It wakes the first I/O thread
  // to request a state hash. No thread wakes the snapshot thread, so snapshots add no system calls to requests.
  std::vector<Runner*> peers{runners[0].get()};
  for (std::size_t i = agents.perimeters.size(); i < runners.size(); ++i) peers.push_back(runners[i].get());
  runners.push_back(
      std::make_unique<Runner>(RunnerOptions{.name = "snapshots"}, clock, nullptr, std::vector{agents.snapshots}));
  runners.back()->set_peers(std::move(peers));
  return runners;
}

}  // namespace lockstep
