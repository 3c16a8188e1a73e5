// SPDX-License-Identifier: Apache-2.0
#pragma once

/// Assembles the components that order, store and commit batches: the sequencer, the journal writer and the replicator.
/// They run on the first client I/O thread.

#include <cstdint>
#include <memory>
#include <optional>
#include <vector>

#include "journal/write/recovery.hpp"
#include "runtime/io/network_split.hpp"
#include "runtime/sequencer/cluster_clock.hpp"
#include "runtime/sequencer/sequencer.hpp"
#include "server/host/directory_watcher.hpp"
#include "server/startup/cluster_services.hpp"
#include "server/startup/local_replica.hpp"
#include "server/startup/node_environment.hpp"

namespace lockstep {

class CommitLog {
 public:
  /// Opens the journal for appending. A member also starts listening for peers. `env` and `state` must outlive the log.
  [[nodiscard]] static Result<std::unique_ptr<CommitLog>> open(const NodeEnvironment& env, LocalReplica& replica,
                                                               Recovered journal,
                                                               std::unique_ptr<cluster::ClusterServices> member);

  [[nodiscard]] Sequencer& sequencer() { return *sequencer_; }
  [[nodiscard]] cluster::Replicator& replicator() const { return *member_->replicator(); }
  [[nodiscard]] cluster::ClusterServices& member() const { return *member_; }
  /// Returns the source of timestamps. The sequencer and the replicator must be polled with this clock.
  [[nodiscard]] ClusterClock& clock() { return clock_; }
  /// Use only on the polling thread, or after it has stopped.
  [[nodiscard]] JournalWriter& writer() { return *writer_; }
  /// Returns the first I/O thread's network without the peers' connections.
  [[nodiscard]] io::Network& client_network() { return split_.first(); }

  // The remaining functions are thread-safe.
  [[nodiscard]] std::uint64_t sealed_index() const { return pool_->sealed(); }
  [[nodiscard]] const LatencyHistogram& sync_latency() const { return writer_->sync_latency(); }
  [[nodiscard]] DirectoryWatcher& directory() { return *directory_; }
  [[nodiscard]] bool has_registered_buffers() const { return has_registered_buffers_; }
  [[nodiscard]] bool lacks_space() const { return replicator().lacks_space(); }
  [[nodiscard]] bool is_journal_damaged() const {
    return replicator().is_journal_corrupt() || directory_->lacks_old_segment();
  }
  [[nodiscard]] bool failed() const { return replicator().failed(); }
  /// Valid only after failed() has returned true.
  [[nodiscard]] const Error& failure() const { return replicator().failure(); }

 private:
  CommitLog(const NodeEnvironment& env, std::unique_ptr<cluster::ClusterServices> member);
  Result<void> join(const NodeEnvironment& env, LocalReplica& replica, Recovered journal);

  ClusterClock clock_;
  io::NetworkSplit split_;
  std::optional<BatchPool> log_only_pool_;
  BatchPool* pool_ = nullptr;
  bool has_registered_buffers_ = false;
  std::unique_ptr<Sequencer> sequencer_;
  std::unique_ptr<cluster::ClusterServices> member_;
  std::optional<DirectoryWatcher> directory_;
  std::unique_ptr<JournalWriter> writer_;  // Destroyed first: its writes and background tasks use the other fields.
};

/// Returns the handshake fields that identify the program and the journal.
[[nodiscard]] cluster::PeerHello peer_hello(const Application& application, const Genesis& genesis);

}  // namespace lockstep
