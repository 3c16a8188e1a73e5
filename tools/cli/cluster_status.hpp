// SPDX-License-Identifier: Apache-2.0
#pragma once

/// Combines the members' status into a health report. A cluster is healthy if a quorum is reachable, it has a leader
/// and no state has diverged. Missing information is reported as unknown. Thread-safe.

#include <cstdint>
#include <optional>
#include <string>
#include <vector>

#include "replay/hash_compare.hpp"
#include "tools/cli/exit_code.hpp"

namespace lockstep {

/// One member's view of another.
struct KnownMember {
  std::uint64_t node = 0;
  std::string address;                         ///< Peer address.
  std::string role;                            ///< "voter", "learner" or "spare".
  std::optional<std::uint64_t> durable_batch;  ///< Reported by the leader only.
  std::string catch_up;                        ///< Learner's catch-up state; empty if unknown.
  std::uint64_t diverged_at = 0;               ///< Batch at which it diverged, or 0.
};

/// The status of one member.
struct ClusterRow {
  std::string admin;           ///< Empty if the member was not queried.
  std::optional<Error> error;  ///< If set, only node, address and role below are valid.
  std::uint64_t node = 0;      ///< 0 if unknown.
  std::string address;
  std::string role;   ///< leader, follower, candidate, learner, repairing or non-member.
  std::string build;  ///< Short build ID.
  std::uint64_t term = 0;
  std::uint64_t leader = 0;  ///< According to this member.
  std::uint64_t last_batch = 0;
  std::uint64_t durable_batch = 0;
  std::uint64_t committed_batch = 0;
  std::uint64_t applied_batch = 0;
  bool is_recovering = false;              ///< Recovering, or repairing its journal.
  bool has_lost_data = false;              ///< Acknowledged batches are missing from its disk.
  std::optional<std::uint64_t> fenced_at;  ///< Batch at which it diverged.
  std::optional<std::uint64_t> lag;        ///< Leader's batches not yet durable on this member.
  std::optional<Checkpoint> checkpoint;    ///< The latest checkpoint.
  std::vector<std::string> notes;          ///< Printed below the row.
  std::vector<KnownMember> members;        ///< According to this member.
};

struct ClusterReport {
  std::vector<ClusterRow> rows;  ///< Sorted by node ID.
  std::uint64_t leader = 0;      ///< 0 if no leader is reachable.
  std::size_t voters = 0;
  std::size_t reachable = 0;  ///< Reachable voters.
  HashVerdict roots;          ///< Hash comparison of the reachable members.
  ExitCode verdict = ExitCode::incomplete;
  std::string reason;  ///< Empty if healthy.
};

/// Parses a /status response. Fails unless it comes from a cluster member.
[[nodiscard]] Result<ClusterRow> read_cluster_row(const std::string& admin, const std::string& body);

/// Builds the report from one row per admin address. `sources` holds the checkpoints of the reachable members.
[[nodiscard]] ClusterReport make_cluster_report(std::vector<ClusterRow> rows, const std::vector<HashSource>& sources);

/// Queries every admin address and builds the report.
[[nodiscard]] ClusterReport query_cluster(const std::vector<std::string>& admins, int timeout_ms);

}  // namespace lockstep
