// SPDX-License-Identifier: Apache-2.0
#pragma once

/// The first half of startup: recovers the journal, replays it and reads the Raft log. Blocking; opens no sockets.
/// cluster/recovery/start_plan.hpp decides each step.
///
/// The build that last executed the journal starts from the state that it saved when it stopped. A start reads the
/// segments from its snapshot on, and reads them once (ReadCache).
/// The running node verifies the older segments.
///
/// Recovery prevents a rebuilt program from changing results that clients have already seen. The hard state names the
/// build that last executed the journal. Any other build must first pass a trial replay with two rules:
///
/// 1. The replay must reproduce every state hash recorded after the snapshot from which it starts.
/// 2. No handler may run after the last recorded hash, because its result could not be verified. This holds after a
///    clean shutdown, and also if the node was killed after it had been idle for a second.
///
/// Rule 2 is waived if the previous build halted before a batch that crashed it, so that a fixed build can run that
/// batch. In a rolling upgrade, rule 2 covers only committed batches, because the members compare their hashes of later
/// batches with each other. The build named in `trusted_build` is exempt from rule 2 and, in a cluster, from rule 1.

#include <memory>
#include <optional>
#include <string>
#include <utility>

#include "journal/format/directory.hpp"
#include "journal/write/recovery.hpp"
#include "server/startup/cluster_services.hpp"
#include "server/startup/local_replica.hpp"
#include "server/startup/node_environment.hpp"
#include "server/startup/release_switch.hpp"

namespace lockstep {

/// Holds the lock on a node's data directory. If the node's first start fails, deletes the files created by that start.
class LockedDirectory {
 public:
  /// Notes whether the directory is empty, but does not lock it yet. Construct it before recovery creates any file.
  LockedDirectory(Disk& disk, const std::string& path) : disk_(disk), path_(path), new_directories_(disk, path) {}
  ~LockedDirectory() {
    if (must_clear_) clear_data_directory(disk_, path_);  // The directory was empty at startup, so no data is lost.
  }

  void take_lock(Recovered& journal) {
    lock_.emplace(std::move(journal.lock));
    must_clear_ = journal.created && new_directories_.was_empty();
  }
  /// Call after a successful start, so that the destructor deletes nothing.
  void keep() {
    must_clear_ = false;
    new_directories_.keep();
  }

 private:
  Disk& disk_;
  std::string path_;
  NewDirectoryGuard new_directories_;
  std::optional<DirectoryLock> lock_;
  bool must_clear_ = false;
};

struct RecoveredNode {
  Recovered journal;
  Genesis genesis;
  bool was_fenced;  ///< True if an earlier run had already recorded a state mismatch.
  std::unique_ptr<cluster::ClusterServices> member;
  std::unique_ptr<LocalReplica> replica;  ///< Null if the journal needs repair.
};

/// Recovers and replays the journal. `directory` takes over the directory lock unless the journal needs repair.
/// Also adjusts the buffer sizes and memory limits in `env.config` to the limits in the journal's first record.
[[nodiscard]] Result<RecoveredNode> recover_node(NodeEnvironment& env, LockedDirectory& directory,
                                                 const StartProgress& progress, ReleaseHandover& handover);

}  // namespace lockstep
