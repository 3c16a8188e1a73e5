// SPDX-License-Identifier: Apache-2.0
#pragma once

/// Combines the members' status into a health report. A cluster is healthy if it has a leader
/// whose progress a quorum has recently confirmed, and no state has diverged. Missing information is reported as
/// unknown. Thread-safe.

#include <cstdint>
#include <optional>
#include <string>
#include <vector>

#include "base/exit_code.hpp"
#include "replay/core/hash_compare.hpp"
#include "server/admin/member_state.hpp"
#include "server/admin/node_status.hpp"

namespace lockstep {

/// The status of one member.
struct ClusterRow {
  std::string admin;           ///< Admin address; empty if the member was not queried.
  std::optional<Error> error;  ///< Why the status is unavailable. If set, only node, address and role below are valid.
  std::uint64_t node = 0;      ///< Member ID, or 0 if unknown.
  std::string address;
  std::string role;   ///< leader, follower, candidate, learner, replaying, repairing, non-member, stuck or deposed.
  std::string build;  ///< Short build ID.
  std::string durability;
  std::uint64_t term = 0;
  std::uint64_t leader = 0;  ///< ID of the leader known to this member, or 0.
  std::uint64_t last_batch = 0;
  std::uint64_t durable_batch = 0;
  std::uint64_t committed_batch = 0;
  std::uint64_t applied_batch = 0;
  std::string not_ready;       ///< Why the member cannot serve clients; empty if it can.
  bool has_lost_data = false;  ///< True if batches that the member acknowledged are missing from its disk.
  bool has_clock_alarm = false;
  bool is_disk_full = false;
  bool is_journal_corrupt = false;
  bool is_memory_full = false;
  std::optional<std::uint64_t> fenced_at;   ///< Batch at which the member's state diverged.
  std::optional<std::uint64_t> lag;         ///< Number of the leader's batches not yet durable on this member.
  std::optional<Checkpoint> checkpoint;     ///< The member's latest state hash.
  std::vector<std::string> notes;           ///< Remarks printed below the member's row in the status table.
  std::vector<NodeStatus::Member> members;  ///< The cluster membership as this member reports it.
  std::vector<std::string> alerts;          ///< See NodeStatus::alerts.
  NodeStatus::Holders holders;
  std::uint64_t stuck_calls = 0;
  std::uint64_t stuck_timers = 0;
  std::uint64_t stuck_upgrades = 0;
  std::uint64_t resumed_after_batch = 0;
  std::uint64_t stopped_links = 0;
  NodeStatus status;  ///< As the member has sent it.
};

struct ClusterReport {
  std::vector<ClusterRow> rows;  ///< Sorted by node ID.
  std::uint64_t leader = 0;      ///< ID of the leader, or 0 if no leader is reachable.
  std::size_t voters = 0;
  std::size_t reachable = 0;  ///< Number of voters that answered the status request.
  std::size_t connected = 0;  ///< Number of voters connected to the leader, including the leader itself.
  std::string durability;     ///< That of the member whose alerts are shown; empty if there is none.
  HashVerdict roots;          ///< Result of comparing the state hashes of the reachable members.
  ExitCode verdict = ExitCode::incomplete;
  std::vector<std::string> alerts;  ///< Those of the leader or, without one, of the most up-to-date member.
  std::string reason;               ///< Why the cluster is unhealthy; empty if it is healthy.
};

[[nodiscard]] ClusterRow make_cluster_row(const std::string& admin, const NodeStatus& status);

/// Returns the member's own conditions, and those that only the others can see.
[[nodiscard]] std::vector<Condition> conditions_of(const ClusterRow& row);
/// Returns a text such as "serving" or "needs an operator: disk full".
[[nodiscard]] std::string state_text(const std::vector<Condition>& conditions);

/// Builds the report from one row per admin address. `sources` holds the checkpoints of the reachable members.
[[nodiscard]] ClusterReport make_cluster_report(std::vector<ClusterRow> rows, const std::vector<HashSource>& sources);

/// Implements --strict: marks the cluster as unhealthy if any member is unreachable, not ready or lagging, or has a
/// clock alarm, a full disk, a stuck handler, a stopped link or a report of lost writes.
void require_healthy_members(ClusterReport& summary);

/// Queries every admin address and builds the report.
[[nodiscard]] ClusterReport query_cluster(const std::vector<std::string>& admins, int timeout_ms);

}  // namespace lockstep
