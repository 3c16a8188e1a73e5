// SPDX-License-Identifier: Apache-2.0
#pragma once

/// ClockWatch sets a member's ClusterClock from the clocks of its peers, so that wrong clocks on a minority of members
/// cannot change cluster time, the time used for timestamps.
///
/// * A follower copies the leader's cluster time, so an election does not change it.
/// * The leader moves cluster time forward only to a time that the wall clocks of a majority of all voters have
///   reached. The same rule applies in reverse to moving it back.
/// * If no reachable voter knows cluster time, the leader starts from the latest time that a majority has reached.
/// * Cluster time becomes unknown if check() is not called for a while. Cluster time is derived from the boot clock,
///   and a member cannot tell a long pause from a jump of that clock.
///
/// A peer's clock is sampled by request and reply (Cristian's algorithm). Each sample is a time interval that contains
/// the true reading, and network delay only widens that interval. No I/O. Single-threaded.

#include <cstdint>
#include <map>
#include <optional>

#include "cluster/consensus/engine.hpp"
#include "cluster/transport/peer_frames.hpp"
#include "runtime/sequencer/cluster_clock.hpp"

namespace lockstep::cluster {

class ClockWatch {
 public:
  ClockWatch(consensus::NodeId self, ClusterClock& clock) : self_(self), clock_(clock) {}

  [[nodiscard]] ClockBody request() const { return {.asked_ns = clock_.boot_ns()}; }
  /// Handles a clock message from `peer`. For a request, returns a reply with this node's clock readings. For a reply,
  /// records the peer's readings and returns nullopt.
  std::optional<ClockBody> receive(consensus::NodeId peer, const ClockBody& body);
  /// Updates cluster time. `leader` is 0 if unknown. `journal_time_ns` is the last timestamp in the log.
  void check(const consensus::Membership& members, consensus::NodeId leader, std::int64_t journal_time_ns);

  /// Returns true if this member knew the cluster's agreed time (used for timestamps) at the last check().
  [[nodiscard]] bool has_time() const { return has_time_; }
  /// Returns how far the local wall clock is ahead of the voters' median clock, or a negative value if it is behind.
  /// Returns 0 if the difference is within ClusterClock::tolerance_ns or has lasted less than 2 seconds.
  [[nodiscard]] std::int64_t skew_ns() const { return skew_ns_; }

 private:
  struct PeerSample {
    std::int64_t received_ns = 0;
    ClockOffset wall;
    std::optional<ClockOffset> cluster;
  };
  /// Estimates of the current time, from the wall clocks of a majority of all voters. Each estimate is an interval,
  /// because network delay makes a peer's clock reading uncertain.
  struct Majority {
    /// Bounds on the median clock: a majority of the clocks read at least low_ns, and a majority read at most high_ns.
    ClockOffset median;
    /// Bounds on the latest time that a majority of the clocks have reached. Used as the initial cluster time.
    ClockOffset reached;
    bool has_all_voters = false;
  };

  [[nodiscard]] std::optional<Majority> find_majority(const consensus::Membership& members) const;
  void start_time(const consensus::Membership& members, const Majority& majority);
  void update_skew(const std::optional<Majority>& majority);
  [[nodiscard]] bool has_persisted(std::optional<std::int64_t>& since_ns) const;

  consensus::NodeId self_;
  ClusterClock& clock_;
  std::map<consensus::NodeId, PeerSample> samples_;
  bool has_time_ = false;
  std::int64_t skew_ns_ = 0;
  std::optional<std::int64_t> skewed_since_ns_;
  std::optional<std::int64_t> disputed_since_ns_;  ///< When start_time() first found that the clocks disagree.
};

}  // namespace lockstep::cluster
