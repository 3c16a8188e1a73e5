// SPDX-License-Identifier: Apache-2.0
#pragma once

/// LeaderGate decides when this member may serve clients. Writes need a leader that has applied an entry of its term,
/// is not transferring leadership and has no clock skew. Linearizable queries wait until a quorum confirms the
/// leadership (ReadIndex).
///
/// Runs on the replicator's thread.

#include <cstdint>

#include "cluster/context.hpp"
#include "cluster/membership/membership_changer.hpp"
#include "cluster/read_index.hpp"
#include "cluster/recovery/divergence_monitor.hpp"
#include "cluster/recovery/loss_detector.hpp"
#include "cluster/transport/clock_watch.hpp"

namespace lockstep::cluster {

class LeaderGate {
 public:
  LeaderGate(Context& context, LeadershipTransfer& transfer, DivergenceMonitor& divergence, LossDetector& losses)
      : context_(context),
        transfer_(transfer),
        divergence_(divergence),
        losses_(losses),
        read_index_(context.self, context.leadership.reads),
        clock_watch_(context.self, context.clock) {}

  /// Publishes the leader's ID to other threads, and starts or stops accepting client writes.
  void update();
  /// Disconnects the waiting clients, and forgets the leader. The replicator must have ended.
  void close();
  /// Returns how often this node has started or stopped accepting writes.
  [[nodiscard]] std::uint64_t changes() const { return changes_; }
  /// Samples the peers' clocks and updates cluster time, the shared clock used for timestamps. A node with a skewed
  /// clock gives up leadership.
  void watch_clock(const Now& now);
  [[nodiscard]] bool is_clock_off() const { return is_clock_off_; }
  int poll_read_index(const Now& now);
  [[nodiscard]] std::int64_t deadline_ns() const { return read_index_.deadline_ns(); }

  void on_clock(consensus::NodeId peer, const ClockBody& clock);
  void on_term_question(consensus::NodeId peer, const TermBody& question);
  void on_term_reply(consensus::NodeId peer, const TermBody& reply);

 private:
  [[nodiscard]] const char* find_obstacle() const;
  [[nodiscard]] consensus::NodeId leader_for_clients() const;
  void update_candidacy();

  Context& context_;
  LeadershipTransfer& transfer_;
  DivergenceMonitor& divergence_;
  LossDetector& losses_;
  ReadIndex read_index_;
  ClockWatch clock_watch_;
  std::int64_t clock_requested_ns_ = 0;
  consensus::Term led_term_ = 0;  ///< The term in which this node last started or stopped accepting writes.
  std::uint64_t changes_ = 0;
  std::uint64_t answered_round_ = 0;  ///< The latest leadership check that a peer has answered.
  bool may_lead_ = true;
  bool is_clock_off_ = false;  ///< Clock skew prevents this node from leading.
};

}  // namespace lockstep::cluster
