// SPDX-License-Identifier: Apache-2.0
#pragma once

/// SimulatedCluster: some engines in one thread, with disks, a network, a client and an operator that a seed decides
/// about. Faults: messages late, lost, doubled, overtaken; links cut both ways and one way; crashes that keep a prefix
/// of what was being written; restarts; slow disks; tails that rot away; nodes that may not lead. Checked as it goes:
///   * one leader in a term, one vote of a node in a term
///   * no two entries are ever applied at one index
///   * no reply and no status says that something is durable which the disk does not hold
///   * commit indexes do not fall, writes leave no gap, logs match
/// and at the end, with the faults gone: all members apply the same log within a bound, with every acknowledged batch
/// in it. Not checked: payloads, sessions, execution; those have simulators of their own.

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
  bool reorder = false;  ///< and double
  bool membership = false;
  bool rot = false;
  RaftRules rules{};
};

struct SimulationFigures {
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

  /// Some 20 simulated seconds of faults, then peace. What was violated, or nothing.
  [[nodiscard]] std::string run();
  [[nodiscard]] const SimulationFigures& figures() const { return figures_; }
  /// Each node in a line.
  [[nodiscard]] std::string describe() const;

 private:
  struct Node;
  struct Submitted {
    Term term;
    std::uint64_t batch;
  };
  enum class What : std::uint8_t { message, disk, timer, snapshot, fetched, client, chaos, operate, meddle };
  struct Event {
    std::uint64_t at_us;
    std::uint64_t order;
    What what;
    NodeId node;
    std::uint64_t life;  ///< of the node; an event of an earlier one is void
    std::shared_ptr<Message> message;
  };

  [[nodiscard]] std::uint64_t below(std::uint64_t bound) { return bound == 0 ? 0 : random_() % bound; }
  [[nodiscard]] bool chance(double probability);
  [[nodiscard]] std::uint64_t now_ms() const { return now_us_ / 1000; }
  void violate(std::string text);
  void push(std::uint64_t at_us, What what, NodeId node = 0, std::shared_ptr<Message> message = nullptr);
  void run_until(std::uint64_t until_us);
  void run_event(const Event& event);

  // simulated_node.cpp: the driver
  void boot();
  void start(Node& node);
  void crash(Node& node);
  void carry_out(Node& node, Result<void> done);
  static void note_memberships(Node& node, Index first, std::span<const Entry> entries);
  void check_status(Node& node);
  void apply(Node& node);
  void take_snapshot(Node& node);
  void disk_event(Node& node);
  void snapshot_event(Node& node);
  void send(Node& node, Message message);
  void transmit(NodeId from, const Message& message);

  // simulated_cluster.cpp: what happens to it
  void client();
  void chaos();
  void operate();
  void restore_members();
  void make_peace();
  void check_matching();
  [[nodiscard]] Node* leader();
  [[nodiscard]] bool is_up(std::size_t count) const;

  SimulationOptions options_;
  std::mt19937_64 random_;
  SimulationFigures figures_;
  std::uint64_t now_us_ = 0;
  std::uint64_t order_ = 0;
  std::vector<Event> events_;  ///< a heap
  std::vector<std::unique_ptr<Node>> nodes_;
  std::set<std::pair<NodeId, NodeId>> cut_;
  std::map<std::pair<NodeId, NodeId>, std::uint64_t> last_arrival_us_;
  bool faults_ = true;

  std::uint64_t network_us_ = 1000;  ///< the longest delay
  std::uint64_t disk_us_ = 1000;
  double loss_ = 0;
  double doubling_ = 0;
  Index snapshot_every_ = 0;
  Index trailing_ = 0;
  std::uint32_t in_flight_entries_ = 4096;
  bool pre_vote_ = true;

  std::map<Term, NodeId> leader_of_;
  std::map<Index, std::uint64_t> history_;  ///< chain hash after each index, by whoever applied it first
  Index acknowledged_index_ = 0;
  std::uint64_t next_batch_ = 1;
  std::string violation_;
};

}  // namespace lockstep::consensus::testing
