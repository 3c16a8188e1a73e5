// SPDX-License-Identifier: Apache-2.0
#pragma once

/// Assigns a node's agents to threads. Immutable.

#include <cstdint>
#include <memory>
#include <span>
#include <vector>

#include "runtime/core/runner.hpp"
#include "server/config.hpp"

namespace lockstep {

struct NodeAgents {
  std::vector<Agent*> perimeters;
  std::vector<Agent*> storage;  ///< Polled in order, after the first perimeter and on its thread.
  std::vector<Agent*> executors;
  Agent* snapshots = nullptr;  ///< May be null.
};

class ThreadLayout {
 public:
  /// Resolves the automatic settings for this machine's number of cores.
  explicit ThreadLayout(const NodeConfig& config);

  [[nodiscard]] std::uint32_t executors() const { return executors_; }
  /// Returns true if each executor and the snapshot agent has its own thread; otherwise they share the I/O thread.
  [[nodiscard]] bool own_threads() const { return own_threads_; }

  /// Creates one runner per thread. Runner i polls perimeter i and sleeps in reactor i.
  [[nodiscard]] std::vector<std::unique_ptr<Runner>> make_runners(
      const NodeAgents& agents, Clock& clock, std::span<const std::unique_ptr<io::Reactor>> reactors) const;

 private:
  std::uint32_t executors_;
  bool own_threads_;
  bool pin_;
  std::int64_t spin_ns_;
};

}  // namespace lockstep
