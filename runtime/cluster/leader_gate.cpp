// SPDX-License-Identifier: Apache-2.0
#include "runtime/cluster/leader_gate.hpp"

#include <cstdlib>

#include "base/log.hpp"

namespace lockstep::cluster {

void LeaderGate::update() {
  const consensus::Status& status = parts_.engine.status();
  // Being leader is not enough to accept writes: a sole voter is elected even if it has stopped applying the log.
  const bool may_sequence = status.role == consensus::Role::leader && status.settled && status.transferring_to == 0 &&
                            !parts_.divergence.is_fenced() && !parts_.state.is_log_only() && !is_clock_off_ &&
                            clock_watch_.has_time() && !parts_.state.has_ended();
  Leadership& leadership = parts_.leadership;
  if (leadership.leader.load(std::memory_order_relaxed) != status.leader)
    leadership.leader.store(status.leader, std::memory_order_relaxed);
  if (leadership.sequencing.load(std::memory_order_relaxed) == may_sequence) return;
  log(LogLevel::info, "cluster", "{} in term {}, after batch {}",
      may_sequence ? "this node is the leader" : "this node stepped down", status.term, parts_.sequencer.end().index);
  parts_.sequencer.set_sequencing(may_sequence);
  leadership.sequencing.store(may_sequence, std::memory_order_relaxed);
}

void LeaderGate::watch_clock(const Now& now) {
  // A leader accepts no requests until it knows cluster time, so a member without it checks more often.
  constexpr std::int64_t startup_interval_ns = 20'000'000;
  const bool has_time = clock_watch_.has_time();
  if (now.steady_ns - clock_requested_ns_ >= (has_time ? ClusterClock::check_interval_ns : startup_interval_ns)) {
    clock_requested_ns_ = now.steady_ns;
    for (const consensus::NodeId peer : parts_.peers.connected())
      parts_.peers.send(peer, PeerFrameKind::clock, object_bytes(clock_watch_.request()));
  } else if (has_time || parts_.engine.status().role != consensus::Role::leader) {
    return;
  }
  clock_watch_.check(parts_.engine.membership(), parts_.engine.status().leader, parts_.sequencer.end().time_ns);
  const std::int64_t ahead_ns = clock_watch_.skew_ns();
  if (is_clock_off_ != (ahead_ns != 0)) {
    is_clock_off_ = ahead_ns != 0;
    parts_.engine.may_lead(!is_clock_off_ && !parts_.divergence.is_fenced() && !parts_.state.is_log_only());
    if (is_clock_off_)
      log(LogLevel::error, "cluster",
          "this node's clock is {} s {} the majority; it cannot lead until the clock is corrected, check its time "
          "service",
          std::abs(ahead_ns) / 1'000'000'000, ahead_ns > 0 ? "ahead of" : "behind");
    else
      log(LogLevel::info, "cluster", "this node's clock agrees with the majority again");
  }
  const consensus::Status& status = parts_.engine.status();
  if (is_clock_off_ && status.role == consensus::Role::leader && status.transferring_to == 0) parts_.transfer.request();
}

void LeaderGate::on_clock(consensus::NodeId peer, const ClockBody& clock) {
  if (const auto reply = clock_watch_.receive(peer, clock))
    parts_.peers.send(peer, PeerFrameKind::clock, object_bytes(*reply));
}

int LeaderGate::poll_read_index(const Now& now) {
  return read_index_.work(now.steady_ns, parts_.engine.status(), parts_.engine.membership(),
                          parts_.pool.executed_by_all(), [this](consensus::NodeId voter, const TermBody& question) {
                            parts_.peers.send(voter, PeerFrameKind::term_question, object_bytes(question));
                          });
}

/// Answers the leader's ReadIndex leadership check, but only if this node is in the same term as the leader.
void LeaderGate::on_term_question(consensus::NodeId peer, const TermBody& question) {
  if (parts_.state.is_working() && parts_.engine.status().term == question.term)
    parts_.peers.send(peer, PeerFrameKind::term_reply, object_bytes(question));
}

void LeaderGate::on_term_reply(consensus::NodeId peer, const TermBody& reply) {
  read_index_.take_reply(peer, reply);
}

}  // namespace lockstep::cluster
