// SPDX-License-Identifier: Apache-2.0
#pragma once

/// What a Node is made of. Private to the files that make up Node: node.cpp builds it, runs it and takes it apart;
/// node_history.cpp brings it to where its journal ends; node_cluster.cpp makes it a cluster's member, node_repair.cpp
/// one that mends its journal first, node_log_only.cpp one that executes nothing more; node_status.cpp tells the world
/// how it is.

#include <memory>
#include <optional>
#include <string>
#include <vector>

#include "base/metrics.hpp"
#include "journal/format/hash_log.hpp"
#include "journal/write/writer.hpp"
#include "replay/replay.hpp"
#include "replay/replay_start.hpp"
#include "runtime/cluster/divergence/evidence.hpp"
#include "runtime/core/runner.hpp"
#include "runtime/executor/crash_markers.hpp"
#include "runtime/executor/execution.hpp"
#include "runtime/executor/watchdog.hpp"
#include "runtime/io/network_split.hpp"
#include "runtime/io/reactor.hpp"
#include "runtime/log/actor_log.hpp"
#include "runtime/perimeter/perimeter.hpp"
#include "runtime/sequencer/sequencer.hpp"
#include "runtime/storage/checkpoint_agent.hpp"
#include "runtime/storage/journal_agent.hpp"
#include "runtime/storage/snapshot_agent.hpp"
#include "server/admin/admin_server.hpp"
#include "server/cluster_services.hpp"
#include "server/node.hpp"

namespace lockstep {

/// How the agents are spread over threads.
struct NodeLayout {
  std::uint32_t executors = 1;
  bool own_threads = true;  ///< a thread an executor, beside the one of perimeter, sequencer and journal
  std::int64_t spin_ns = 0;
};

/// Of a cluster's member that may not execute: what its log passes through, which goes on while execution stands still.
struct LogOnly {
  LogOnly(const JournalPosition& from, const BatchPool::Options& options) : committed(from), pool(options) {}
  JournalPosition committed;  ///< as far as that was known at the start
  BatchPool pool;
};

struct Node::Parts {
  const Application& application;
  const resp::Application* resp_application;
  NodeConfig config;
  Clock& clock;
  StartProgress progress;  // of open(); may be empty
  NodeLayout layout;

  std::vector<std::unique_ptr<io::Reactor>> reactors;  // one a perimeter; [0] also has the journal's disk
  std::unique_ptr<JournalWriter> writer;               // null in a halted node that stands alone
  std::optional<Recovered> untouched;                  // of such a node: the hold on its directory
  std::optional<CrashMarkers> crash_markers;
  std::optional<CrashMarkers::Crashes> halted_before;
  std::optional<cluster::Fence> fence;  // of a member whose state is wrong: nothing is executed, nothing answered
  std::unique_ptr<Watchdog> watchdog;
  std::unique_ptr<HashLog> hash_log;
  HardState identity;
  Genesis genesis;
  std::optional<ReplayStart> replay_start;  // from the look at the directory until its history has been run
  ReplayResult history;
  std::unique_ptr<ActorLog> actor_log;  // null: cx.log() goes nowhere
  std::unique_ptr<Execution> execution;
  std::unique_ptr<LogOnly> log_only;  // null in a node that executes, and in one that stands alone
  std::unique_ptr<Sequencer> sequencer;
  std::unique_ptr<JournalAgent> journal;             // null in a halted node, and in a cluster's member
  std::unique_ptr<cluster::ClusterServices> member;  // null in a node that stands alone
  std::optional<io::NetworkSplit> split;             // of a member whose I/O has one network for clients and peers
  std::unique_ptr<CheckpointAgent> checkpoints;
  std::unique_ptr<Disk> snapshot_disk;             // of the snapshots' thread, if they have one
  std::unique_ptr<SnapshotAgent> snapshots;        // null in a node that executes nothing more
  std::vector<std::unique_ptr<ByteRing>> inbound;  // records of perimeters beside the first
  std::vector<std::unique_ptr<Perimeter>> perimeters;
  std::unique_ptr<AdminServer> admin;
  io::Endpoint native;
  io::Endpoint resp;

  std::vector<std::unique_ptr<Runner>> runners;  // [0] is the perimeter's
  bool started = false;
  std::optional<Error> close_error;  // set by the perimeter's thread as it ends, read after join

  Parts(const Application& actors, const resp::Application* resp_commands, const NodeConfig& options, Clock& time)
      : application(actors), resp_application(resp_commands), config(options), clock(time) {}

  Result<void> open();
  Result<void> open_on(Recovered& recovered);
  Result<void> install_snapshot();
  Result<Recovered> recover_journal();
  Result<void> look_before_settling(bool has_gaps);
  void look_at_corrupt();
  Result<Recovered> repair_without_peers(Recovered recovered);
  Result<void> open_repair(Recovered&& recovered);
  Result<void> stop_repair();
  Result<void> run_journal(const JournalPosition& end);
  Result<void> stand_still(const JournalPosition& end, const Execution::Options& options);
  Result<void> fence_itself(const JournalPosition& end, const Error& difference);
  Result<void> begin_log_only();
  Result<void> open_hash_log(std::uint64_t last_index);
  Result<ReplayResult> run_from(const ReplayStart& start, std::uint64_t last_seq);
  Result<void> open_actor_log();
  void make_snapshots(std::uint64_t newest_index);
  Result<Execution::Options> execution_options(const JournalPosition& end);
  Result<void> open_journal(Recovered&& recovered);
  Result<void> load_uncommitted();
  Result<void> join_cluster();
  [[nodiscard]] cluster::PeerHello peer_hello() const;
  [[nodiscard]] Genesis first_genesis() const;
  Result<void> open_perimeters();
  void make_perimeter(std::uint32_t index);
  [[nodiscard]] io::Network& client_network(std::uint32_t index) {
    return split ? split->first() : reactors[index]->network();
  }
  Result<void> listen(Perimeter& perimeter, const std::string& wanted, CodecKind codec, io::Endpoint& bound);
  Result<void> open_admin();
  void make_runners();
  void make_snapshot_runner();
  void close_journal();
  Result<void> close_hash_log();
  void wait_until_drained(std::int64_t deadline_ns);
  void tell_what_is_left() const;

  /// What the journal writes: the executors' batches, or those of a member that only stores.
  [[nodiscard]] BatchPool& log_pool() const { return log_only ? log_only->pool : execution->pool(); }
  /// Behind which batch the log lies in slabs.
  [[nodiscard]] const JournalPosition& log_begin() const { return log_only ? log_only->committed : history.end; }
  /// Who asks for snapshots, as far as the log is concerned.
  [[nodiscard]] SnapshotControl* snapshot_control() const { return log_only ? nullptr : execution->snapshots(); }
  [[nodiscard]] bool is_member() const { return config.cluster_node != 0; }
  [[nodiscard]] bool failed() const {
    return (journal != nullptr && journal->failed()) || (replicator() != nullptr && replicator()->failed()) ||
           (repair() != nullptr && repair()->failed());
  }
  [[nodiscard]] const Error& failure() const {
    if (repair() != nullptr) return repair()->failure();
    return replicator() != nullptr ? replicator()->failure() : journal->failure();
  }
  /// Null in a node that stands alone, and in a member that mends its journal.
  [[nodiscard]] cluster::Replicator* replicator() const { return member == nullptr ? nullptr : member->replicator(); }
  [[nodiscard]] bool lacks_space() const;
  /// Null but of a member that mends its journal, and has nothing else: no execution, no perimeter.
  [[nodiscard]] cluster::JournalRepair* repair() const {
    return member == nullptr ? nullptr : member->journal_repair();
  }
  [[nodiscard]] std::vector<Sample> samples() const;
  [[nodiscard]] std::vector<Sample> repair_samples() const;
  [[nodiscard]] std::string repair_status() const;
  [[nodiscard]] std::string status() const;
  [[nodiscard]] std::string cluster_status() const;
  void add_member_samples(std::vector<Sample>& all) const;
  void add_reactor_samples(std::vector<Sample>& all) const;
  void add_snapshot_samples(std::vector<Sample>& all) const;
  void add_actor_log_samples(std::vector<Sample>& all) const;
  [[nodiscard]] std::string snapshot_page(bool ask) const;
};

}  // namespace lockstep
