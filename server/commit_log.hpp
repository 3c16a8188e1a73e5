// SPDX-License-Identifier: Apache-2.0
#pragma once

/// Starts, stops and monitors the component that stores and commits batches: JournalAgent on a standalone node, or
/// Replicator (Raft) on a cluster member. That component runs on the first client I/O thread.

#include <cstdint>
#include <memory>
#include <vector>

#include "runtime/sequencer/cluster_clock.hpp"
#include "runtime/sequencer/sequencer.hpp"
#include "server/node_recovery.hpp"

namespace lockstep {

class CommitLog {
 public:
  /// Creates the log and opens the journal for appending. A cluster member also starts listening for peers. In
  /// NodeMode::halted (a message keeps crashing the program), the journal is not opened. `env` and `state` must outlive
  /// the log.
  [[nodiscard]] static Result<std::unique_ptr<CommitLog>> open(const NodeEnvironment& env, NodeMode mode,
                                                               StateMachine& state, Recovered journal,
                                                               std::unique_ptr<cluster::ClusterServices> member);
  virtual ~CommitLog() = default;

  [[nodiscard]] virtual Sequencer& sequencer() = 0;
  /// Returns the source of timestamps. The components in agents() must be polled with this clock.
  [[nodiscard]] ClusterClock& clock() { return clock_; }
  /// Returns the components that the first client I/O thread must poll, in order.
  [[nodiscard]] virtual std::vector<Agent*> agents() = 0;
  /// Returns the journal writer, or null in NodeMode::halted. Use only on the polling thread, or after it has stopped.
  [[nodiscard]] virtual JournalWriter* writer() = 0;
  /// Returns the cluster components, or null on a standalone node.
  [[nodiscard]] virtual cluster::ClusterServices* member() const { return nullptr; }
  /// If clients and peers share one io::Network, returns a view of it with only client traffic. Otherwise returns null.
  [[nodiscard]] virtual io::Network* shared_network() { return nullptr; }

  // The remaining functions are thread-safe.

  [[nodiscard]] virtual std::uint64_t sealed_index() const = 0;
  /// Returns the durations of the journal's syncs, or null in NodeMode::halted.
  [[nodiscard]] virtual const LatencyHistogram* sync_latency() const = 0;
  [[nodiscard]] virtual bool lacks_space() const = 0;
  [[nodiscard]] virtual bool failed() const = 0;
  /// Valid only after failed() has returned true.
  [[nodiscard]] virtual const Error& failure() const = 0;
  /// Prepares for shutdown. Keep polling agents() until is_drained() returns true.
  virtual void begin_drain() {}
  [[nodiscard]] virtual bool is_drained() const = 0;

 protected:
  explicit CommitLog(const NodeEnvironment& env);

 private:
  ClusterClock clock_;
};

}  // namespace lockstep
