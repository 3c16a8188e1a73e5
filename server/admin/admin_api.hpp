// SPDX-License-Identifier: Apache-2.0
#pragma once

/// Renders the admin endpoints of a node that serves clients. The handlers run on the admin server's threads, so they
/// use only values fixed at startup and the components' thread-safe functions.
///
///     POST /cluster/add?node=4&address=HOST:PORT
///     POST /cluster/promote?node=4
///     POST /cluster/remove?node=2[&below_three=yes]
///     POST /cluster/transfer[?to=3]
///     POST /cluster/skip?invocation=ID[&confirm=yes]
///     POST /cluster/resolve?call=ID&resolution=retry|abandon|discard|fail
///     POST /cluster/unban?invocation=BATCH.SHARD.ORDINAL
///     POST /cluster/unfence?step=STEP (unfence_api.hpp)
///     POST /cluster/block?principal=N (block_api.hpp)
///     POST /cluster/compact?actor=TYPE/KEY (compact_api.hpp)
///     POST /cluster/save?to=DIRECTORY (state_rescue.hpp)
///     POST /cluster/dismiss?invocation=BATCH.SHARD.ORDINAL (loss_api.hpp)
///
/// If a membership change returns the outcome `waiting`, poll GET /cluster for the result.

#include <map>
#include <memory>
#include <span>
#include <string>

#include "backup/source.hpp"
#include "cluster/membership/membership_changer.hpp"
#include "runtime/perimeter/perimeter.hpp"
#include "server/admin/admin_server.hpp"
#include "server/admin/health_monitor.hpp"
#include "server/recovery/dispute_replay.hpp"
#include "server/recovery/state_rescue.hpp"
#include "server/startup/commit_log.hpp"
#include "server/startup/local_replica.hpp"
#include "server/upgrade/upgrade_agent.hpp"

namespace lockstep {

/// The components of a serving node that the admin endpoints use.
struct NodeView {
  const NodeEnvironment& env;
  LocalReplica& replica;
  CommitLog& log;
  HealthMonitor& health;
  UpgradeAgent& upgrades;
  BackupSource& backup;
  DisputeReplay& dispute_replay;
  StateRescue& rescue;
  std::span<const std::unique_ptr<Perimeter>> perimeters;
  const ClientEndpoints& endpoints;

  /// Returns the last executed batch. A fenced member (one whose state has diverged) loads no state, so
  /// it reports the batch at which it diverged.
  [[nodiscard]] std::uint64_t executed_batch() const;
  /// Returns the Raft status. If this member has stopped executing, its last executed batch is the applied index.
  [[nodiscard]] consensus::Status member_status() const;
  [[nodiscard]] bool is_status_stale() const;
  /// Returns true on a standalone node, and on a leader that is ready for requests.
  [[nodiscard]] bool accepts_records() const {
    return log.member().leadership().sequencing.load(std::memory_order_relaxed);
  }
  /// Explains why this node cannot append a record, and names the leader if that is known.
  [[nodiscard]] std::string not_leader_text() const;
};

/// The components of `node` must outlive the handlers.
[[nodiscard]] AdminHandlers make_admin_handlers(const NodeView& node);

/// Parses a membership change. Rejects unknown verbs, unknown parameters and invalid values.
[[nodiscard]] Result<cluster::MembershipRequest> read_membership_request(
    const std::string& verb, const std::map<std::string, std::string>& parameters);

/// Submits a membership change and returns its outcome. An empty verb returns the outcome of the last change.
/// Blocks for up to a second.
[[nodiscard]] std::string handle_membership_request(cluster::MembershipChanger& changer, const std::string& verb,
                                                    const std::map<std::string, std::string>& parameters,
                                                    const OperatorName& caller);

}  // namespace lockstep
