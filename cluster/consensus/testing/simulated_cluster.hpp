// SPDX-License-Identifier: Apache-2.0
#pragma once

/// Seeded, single-threaded simulation of Raft engines. Injects message delay, loss, duplication and reordering,
/// partitions (including one-way), crashes with partial writes, slow disks and lost log tails. Also forbids random
/// nodes to start elections, and tells nodes that a peer is gone, sometimes wrongly. Checks:
///   * Each term has at most one leader and one vote per node.
///   * All nodes apply the same entry at each index.
///   * Entries reported as durable are on disk.
///   * Commit indexes never decrease, logs have no gaps, and log matching holds.
///   * After faults stop, all members apply every acknowledged batch within a time limit.
///
/// tests/simulation covers payloads, sessions and execution.

#include "cluster/consensus/testing/simulated_node.hpp"

namespace lockstep::consensus::testing {

class SimulatedCluster {
 public:
  explicit SimulatedCluster(const SimulationOptions& options);

  /// Injects faults for about 20 simulated seconds, then waits for convergence. Returns the first violation, or an
  /// empty string.
  [[nodiscard]] std::string run();
  [[nodiscard]] const SimulationStats& stats() const { return world_.stats; }
  /// Returns one status line per node.
  [[nodiscard]] std::string describe() const;

 private:
  void boot();
  void run_until(std::uint64_t until_us);
  void client();
  void chaos();
  void report_gone(NodeId gone);
  void operate();
  void restore_members();
  void stop_faults();
  void check_matching();
  [[nodiscard]] SimulatedNode* leader();
  [[nodiscard]] bool is_up(std::size_t count) const;

  SimulatedWorld world_;
  std::vector<std::unique_ptr<SimulatedNode>> nodes_;
  bool faults_ = true;
  std::uint64_t next_batch_ = 1;
};

}  // namespace lockstep::consensus::testing
