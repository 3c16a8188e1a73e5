// SPDX-License-Identifier: Apache-2.0
#pragma once

/// Decides which thread polls each of a node's components (agents). Immutable.

#include <cstdint>
#include <memory>
#include <span>
#include <vector>

#include "base/host_limits.hpp"
#include "runtime/core/runner.hpp"
#include "server/config/config.hpp"

namespace lockstep {

struct NodeAgents {
  std::vector<Agent*> perimeters;
  std::vector<Agent*> storage;   ///< Components that order and store batches; polled in order on the first I/O thread.
  std::vector<Agent*> monitors;  ///< Components that no reply waits for; polled last on the first I/O thread.
  std::vector<Agent*> executors;
  Agent* snapshots = nullptr;  ///< Writes snapshots; null if they are disabled.
  Agent* tokens = nullptr;     ///< Verifies signed tokens; null if the node accepts none.
};

/// Returns the configured number of client I/O threads, or else one per four cores and at most eight. With eight
/// cores, a member gets at least two, so that the thread that runs Raft has no clients.
[[nodiscard]] std::uint32_t perimeter_count(const NodeConfig& config, const HostLimits& host);

class ThreadLayout {
 public:
  /// Decides which threads the node runs. Settings that `config` leaves automatic are chosen to suit `host`.
  explicit ThreadLayout(const NodeConfig& config, HostLimits host = host_limits());

  [[nodiscard]] std::uint32_t executors() const { return executors_; }
  /// Returns true if the executors run on the first I/O thread, and false if each has its own.
  [[nodiscard]] bool is_shared() const { return is_shared_; }
  [[nodiscard]] std::uint32_t busy_threads() const { return busy_threads_; }
  /// Returns the number of threads that the node needs, including those that are mostly idle.
  [[nodiscard]] std::uint32_t max_threads() const;

  /// Creates one Runner (polling loop) per thread. Client I/O thread i is at index i and waits on `reactors[i]`.
  [[nodiscard]] std::vector<std::unique_ptr<Runner>> make_runners(
      const NodeAgents& agents, Clock& clock, std::span<const std::unique_ptr<io::Reactor>> reactors) const;

 private:
  std::uint32_t executors_;
  bool is_shared_;
  std::uint32_t busy_threads_;
  std::uint32_t idle_threads_;
  std::vector<int> pinned_cpus_;  // Empty if threads are not pinned.
  std::int64_t spin_ns_;
  std::int64_t takeover_ns_;
};

}  // namespace lockstep
