// SPDX-License-Identifier: Apache-2.0
#pragma once

/// Cluster metrics for /metrics. Only the leader reports replication lag. Thread-safe.

#include <cstdint>
#include <vector>

#include "base/metrics.hpp"
#include "consensus/engine.hpp"
#include "runtime/cluster/membership/membership_view.hpp"

namespace lockstep::cluster {

/// Counters that the replicator's thread updates.
struct ReplicatorCounters {
  Counter leaders_total;  ///< Number of terms in which this member saw a leader.
  Counter losses_total;   ///< Number of times this member found that it had lost acknowledged batches.
};

struct MemberFacts {
  consensus::NodeId self = 0;
  consensus::Status status;
  bool accepts_requests = false;  ///< The member is the leader and serves clients.
  bool is_fenced = false;         ///< The member's state differs from the majority's.
  MembershipView members;
  std::uint64_t leaders_total = 0;
};

void add_member_samples(const MemberFacts& facts, std::vector<Sample>& all);

}  // namespace lockstep::cluster
