// SPDX-License-Identifier: Apache-2.0
#pragma once

/// Seeded, single-threaded simulation of Raft engines. Injects message delay, loss, duplication and reordering,
/// partitions (including one-way), crashes with partial writes, slow disks and lost log tails. Also forbids random
/// nodes to start elections. Checks:
///   * Each term has at most one leader and one vote per node.
///   * All nodes apply the same entry at each index.
///   * Entries reported as durable are on disk.
///   * Commit indexes never decrease, logs have no gaps, and log matching holds.
///   * After faults stop, all members apply every acknowledged batch within a time limit.
///
/// tests/simulation covers payloads, sessions and execution.

#include <array>
#include <map>
#include <memory>
#include <random>
#include <set>

#include "consensus/raft_engine.hpp"
#include "consensus/testing/simulated_disk.hpp"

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

class SimulatedCluster {
 public:
  explicit SimulatedCluster(const SimulationOptions& options);
  ~SimulatedCluster();

  /// Injects faults for about 20 simulated seconds, then waits for convergence. Returns the first violation, or an
  /// empty string.
  [[nodiscard]] std::string run();
  [[nodiscard]] const SimulationStats& stats() const { return stats_; }
  /// Returns one status line per node.
  [[nodiscard]] std::string describe() const;

 private:
  struct Node;
  struct Submitted {
    Term term;
    std::uint64_t batch;
  };
  enum class EventKind : std::uint8_t {
    message,
    disk,
    timer,
    snapshot,
    fetched,
    client,
    chaos,
    operate,
    operate_after_election
  };
  struct Event {
    std::uint64_t at_us;
    std::uint64_t order;
    EventKind what;
    NodeId node;
    std::uint64_t incarnation;  ///< Changes at each crash or restart of the node, so stale events can be dropped.
    std::shared_ptr<Message> message;
  };

  [[nodiscard]] std::uint64_t below(std::uint64_t bound) { return bound == 0 ? 0 : random_() % bound; }
  [[nodiscard]] bool chance(double probability);
  [[nodiscard]] std::uint64_t now_ms() const { return now_us_ / 1000; }
  void violate(std::string text);
  void push(std::uint64_t at_us, EventKind what, NodeId node = 0, std::shared_ptr<Message> message = nullptr);
  void run_until(std::uint64_t until_us);
  void run_event(const Event& event);

  // Methods that run one node's engine, disk and messaging (simulated_node.cpp).
  void boot();
  void start(Node& node);
  void crash(Node& node);
  void process_update(Node& node, Result<void> done);
  static void note_memberships(Node& node, Index first, std::span<const Entry> entries);
  void check_status(Node& node);
  void apply(Node& node);
  void take_snapshot(Node& node);
  void disk_event(Node& node);
  void snapshot_event(Node& node);
  void send(Node& node, Message message);
  void transmit(NodeId from, const Message& message);

  // Workload and fault injection (simulated_cluster.cpp).
  void client();
  void chaos();
  void operate();
  void restore_members();
  void stop_faults();
  void check_matching();
  [[nodiscard]] Node* leader();
  [[nodiscard]] bool is_up(std::size_t count) const;

  SimulationOptions options_;
  std::mt19937_64 random_;
  SimulationStats stats_;
  std::uint64_t now_us_ = 0;
  std::uint64_t order_ = 0;
  std::vector<Event> events_;  ///< Min-heap ordered by time.
  std::vector<std::unique_ptr<Node>> nodes_;
  std::set<std::pair<NodeId, NodeId>> cut_;
  std::map<std::pair<NodeId, NodeId>, std::uint64_t> last_arrival_us_;
  bool faults_ = true;

  std::uint64_t network_us_ = 1000;  ///< Maximum random network delay.
  std::uint64_t disk_us_ = 1000;
  double loss_ = 0;
  double duplication_ = 0;
  Index snapshot_every_ = 0;
  Index trailing_ = 0;
  std::uint32_t in_flight_entries_ = 4096;
  bool pre_vote_ = true;

  std::map<Term, NodeId> leader_of_;
  std::map<Index, std::uint64_t> history_;  ///< Hash of the log up to each index, from the first node to apply it.
  Index acknowledged_index_ = 0;
  std::uint64_t next_batch_ = 1;
  std::string violation_;
};

}  // namespace lockstep::consensus::testing
