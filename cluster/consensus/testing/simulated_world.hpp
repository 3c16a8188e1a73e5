// SPDX-License-Identifier: Apache-2.0
#pragma once

/// The environment that the nodes of a SimulatedCluster share: the clock, the event queue, the random generator, the
/// network, and the observations against which the invariants are checked.

#include <map>
#include <memory>
#include <random>
#include <set>

#include "cluster/consensus/raft_engine.hpp"

namespace lockstep::consensus::testing {

struct SimulationOptions {
  std::uint64_t seed = 1;
  bool snapshots = false;
  bool reorder = false;  ///< Reorder and duplicate messages.
  bool membership = false;
  bool lose_tail = false;
  RaftRules rules{};
};

struct SimulationStats {
  std::uint64_t acknowledged = 0;
  std::uint64_t messages = 0;
  std::uint64_t terms = 0;
  std::uint64_t crashes = 0;
  std::uint64_t snapshots = 0;
  std::uint64_t installs = 0;
  std::uint64_t changes = 0;
  std::uint64_t transfers = 0;
  std::uint64_t recoveries = 0;
};

struct SimulationEvent {
  enum Kind : std::uint8_t { message, disk, timer, snapshot, fetched, client, chaos, operate, operate_after_election };

  std::uint64_t at_us = 0;
  Kind kind = message;
  NodeId node = 0;
  std::uint64_t incarnation = 0;  ///< Changes at each crash or restart of the node, so stale events can be dropped.
  std::shared_ptr<Message> received = nullptr;
  std::uint64_t order = 0;  ///< Set by push(). Events with equal times run in this order.
};

class SimulatedWorld {
 public:
  /// Draws the cluster size, the delays and the Raft settings from the seed.
  explicit SimulatedWorld(const SimulationOptions& run_options);
  SimulatedWorld(const SimulatedWorld&) = delete;
  SimulatedWorld& operator=(const SimulatedWorld&) = delete;

  [[nodiscard]] std::uint64_t below(std::uint64_t bound) { return bound == 0 ? 0 : random() % bound; }
  [[nodiscard]] bool chance(double probability);
  [[nodiscard]] std::uint64_t now_ms() const { return now_us / 1000; }
  [[nodiscard]] bool ok() const { return violation.empty(); }
  /// Records the first violated invariant, which ends the run.
  void violate(std::string text);

  void push(SimulationEvent event);
  /// Advances the clock to the next event and returns it. If there is none by `until_us`, or the run has ended,
  /// advances the clock to `until_us` and returns nothing.
  [[nodiscard]] std::optional<SimulationEvent> pop(std::uint64_t until_us);
  /// Sends a message over the network, which may delay, drop or duplicate it.
  void transmit(NodeId from, const Message& message);

  const SimulationOptions options;
  std::mt19937_64 random;
  SimulationStats stats;
  std::uint64_t now_us = 0;
  std::string violation;

  std::size_t node_count = 0;
  std::uint64_t network_us = 0;  ///< Maximum random network delay.
  std::uint64_t disk_us = 0;     ///< Maximum random disk delay.
  double loss = 0;
  double duplication = 0;
  std::set<std::pair<NodeId, NodeId>> cut;  ///< The network drops messages from the first node to the second.
  Index snapshot_every = 0;
  Index trailing = 0;
  std::uint32_t in_flight_entries = 4096;
  bool pre_vote = true;

  std::map<Term, NodeId> leader_of;
  std::map<Index, std::uint64_t> history;  ///< Hash of the log up to each index, from the first node to apply it.
  Index acknowledged_index = 0;

 private:
  std::uint64_t order_ = 0;
  std::vector<SimulationEvent> events_;  ///< Min-heap ordered by time.
  std::map<std::pair<NodeId, NodeId>, std::uint64_t> last_arrival_us_;
};

}  // namespace lockstep::consensus::testing
