// SPDX-License-Identifier: Apache-2.0
#pragma once

/// Private state of Node, shared by the node*.cpp files.

#include <memory>
#include <optional>
#include <string>
#include <vector>

#include "base/metrics.hpp"
#include "journal/format/hash_log.hpp"
#include "journal/write/writer.hpp"
#include "replay/replay.hpp"
#include "replay/replay_start.hpp"
#include "runtime/cluster/divergence/marker_files.hpp"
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

/// Assignment of agents to threads.
struct NodeLayout {
  std::uint32_t executors = 1;
  bool own_threads = true;  ///< Each executor has its own thread.
  std::int64_t spin_ns = 0;
};

/// The batch pool of a log-only member, whose log grows while execution is stopped.
struct LogOnly {
  LogOnly(const JournalPosition& from, const BatchPool::Options& options) : committed(from), pool(options) {}
  JournalPosition committed;  ///< As known at startup.
  BatchPool pool;
};

struct Node::Parts {
  const Application& application;
  const resp::Application* resp_application;
  NodeConfig config;
  Clock& clock;
  StartProgress progress;  // May be empty.
  NodeLayout layout;

  std::vector<std::unique_ptr<io::Reactor>> reactors;  // One per perimeter; [0] also does journal I/O.
  std::unique_ptr<JournalWriter> writer;               // Null on a halted standalone node.
  std::optional<Recovered> locked_directory;           // Holds the directory lock if there is no writer.
  std::optional<CrashMarkers> crash_markers;
  std::optional<CrashMarkers::Crashes> halted_before;
  std::optional<cluster::Fence> fence;  // Set if this member's state diverged.
  std::unique_ptr<Watchdog> watchdog;
  std::unique_ptr<HashLog> hash_log;
  HardState identity;
  Genesis genesis;
  std::optional<ReplayStart> replay_start;  // Set during startup only.
  ReplayResult replayed;
  std::unique_ptr<ActorLog> actor_log;  // Null if cx.log() output is discarded.
  std::unique_ptr<Execution> execution;
  std::unique_ptr<LogOnly> log_only;  // Set only on a fenced or halted member.
  std::unique_ptr<Sequencer> sequencer;
  std::unique_ptr<JournalAgent> journal;             // Null on a halted node or a cluster member.
  std::unique_ptr<cluster::ClusterServices> member;  // Null on a standalone node.
  std::optional<io::NetworkSplit> split;             // Set if clients and peers share one Network.
  std::unique_ptr<CheckpointAgent> checkpoints;
  std::unique_ptr<Disk> snapshot_disk;             // For the snapshot thread, if any.
  std::unique_ptr<SnapshotAgent> snapshots;        // Null if fenced or halted.
  std::vector<std::unique_ptr<ByteRing>> inbound;  // From additional perimeters to the sequencer.
  std::vector<std::unique_ptr<Perimeter>> perimeters;
  std::unique_ptr<AdminServer> admin;
  io::Endpoint native;
  io::Endpoint resp;

  std::vector<std::unique_ptr<Runner>> runners;  // [0] runs the first perimeter.
  bool started = false;
  std::optional<Error> close_error;  // Written by runners[0]; read after join.

  Parts(const Application& actors, const resp::Application* resp_commands, const NodeConfig& options, Clock& time)
      : application(actors), resp_application(resp_commands), config(options), clock(time) {}

  Result<void> open();
  Result<void> open_recovered(Recovered& recovered);
  Result<void> install_snapshot();
  Result<Recovered> recover_journal();
  Result<void> check_before_recovery(bool has_gaps);
  void load_genesis_for_repair();
  Result<Recovered> repair_without_peers(Recovered recovered);
  Result<void> open_repair(Recovered&& recovered);
  Result<void> stop_repair();
  Result<void> run_journal(const JournalPosition& end);
  Result<void> open_fenced(const JournalPosition& end, const Execution::Options& options);
  Result<void> fence_after_mismatch(const JournalPosition& end, const Error& difference);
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
  void log_unfinished_work() const;

  /// Returns the pool that feeds the journal.
  [[nodiscard]] BatchPool& log_pool() const { return log_only ? log_only->pool : execution->pool(); }
  /// Returns the position after which log_pool() starts.
  [[nodiscard]] const JournalPosition& log_begin() const { return log_only ? log_only->committed : replayed.end; }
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
  /// Returns null on a standalone node and during journal repair.
  [[nodiscard]] cluster::Replicator* replicator() const { return member == nullptr ? nullptr : member->replicator(); }
  [[nodiscard]] bool lacks_space() const;
  /// Returns non-null only during journal repair, when the node has no executors or perimeters.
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
