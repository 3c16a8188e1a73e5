// SPDX-License-Identifier: Apache-2.0
#pragma once

/// What a cluster's member says of itself and of the others at /metrics, beside what every node says. Of the others'
/// logs only the leader knows. Values and a pure function; any thread.

#include <cstdint>
#include <vector>

#include "base/metrics.hpp"
#include "consensus/engine.hpp"
#include "runtime/cluster/membership/membership_view.hpp"

namespace lockstep::cluster {

/// Counted on the replicator's thread.
struct ReplicatorCounters {
  Counter leaders_total;  ///< terms in which this member heard of a leader
};

struct MemberFacts {
  consensus::NodeId self = 0;
  consensus::Status status;
  bool stamps = false;     ///< it takes requests
  bool is_fenced = false;  ///< its state was not the majority's
  MembershipView members;
  std::uint64_t leaders_total = 0;
};

void add_member_samples(const MemberFacts& facts, std::vector<Sample>& all);

}  // namespace lockstep::cluster
