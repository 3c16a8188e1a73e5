// SPDX-License-Identifier: Apache-2.0
#include "cluster/leader_gate.hpp"

#include <cstdlib>

#include "base/audit.hpp"
#include "base/log.hpp"

namespace lockstep::cluster {

/// Returns why this node may not accept writes, or null if it may. Being leader is not enough: a sole voter is elected
/// even if it has stopped applying the log. The text completes the log line "this node stepped down ... because ...".
const char* LeaderGate::find_obstacle() const {
  const consensus::Status& status = context_.engine.status();
  if (divergence_.is_fenced()) return "it is fenced";
  if (context_.has_corrupt_memory) return "its memory is corrupt";
  if (context_.is_log_only) return "it has stopped applying the log";
  if (context_.state.has_ended()) return "it is stopping or restarting";
  if (divergence_.awaits_break()) return "it has not yet executed the break record";
  if (is_clock_off_) return "its clock disagrees with the majority";
  if (!clock_watch_.has_time()) return "it does not know the cluster time";
  if (status.transferring_to != 0) return "it is transferring leadership";
  if (status.role != consensus::Role::leader)
    return status.term != led_term_ ? "a new term has begun"
                                    : "no quorum replied within [cluster] election_ms, or it is no longer a voter";
  // A standalone node has executed its whole log, so it can answer queries even if a full disk holds up its no-op.
  if (context_.is_standalone && context_.sequencer.end().index >= status.last_index) return nullptr;
  return status.settled ? nullptr : "it has not yet applied a log entry from the current term";
}

void LeaderGate::update_candidacy() {
  const bool may_lead =
      !is_clock_off_ && !context_.has_corrupt_memory && divergence_.may_lead() && !losses_.may_be_erased();
  if (may_lead != may_lead_) context_.engine.may_lead(may_lead);
  may_lead_ = may_lead;
}

/// A log-only leader serves nobody. A voter forgets a silent leader at its election timeout. A learner has none, and
/// would name that leader for ever.
consensus::NodeId LeaderGate::leader_for_clients() const {
  const consensus::NodeId leader = context_.engine.status().leader;
  if (leader == context_.self ? context_.is_log_only : context_.agreement.is_log_only(leader)) return 0;
  if (leader == context_.self || consensus::is_voter(context_.engine.membership(), context_.self)) return leader;
  return context_.peers.is_connected(leader) ? leader : 0;
}

void LeaderGate::update() {
  update_candidacy();
  const consensus::Status& status = context_.engine.status();
  const char* const obstacle = find_obstacle();
  const bool may_sequence = obstacle == nullptr;

  Leadership& leadership = context_.leadership;
  const consensus::NodeId leader = leader_for_clients();
  if (leadership.leader.load(std::memory_order_relaxed) != leader)
    leadership.leader.store(leader, std::memory_order_relaxed);
  if (leadership.sequencing.load(std::memory_order_relaxed) == may_sequence) return;

  const std::uint64_t batch = context_.sequencer.end().index;
  LOCKSTEP_CROSS_CHECK(!may_sequence || batch >= status.last_index,
                       "a leader must have its whole log in the batch pool before it accepts requests");
  const LogLevel level = context_.is_standalone ? LogLevel::debug : LogLevel::info;
  if (may_sequence)
    log(level, "cluster", "this node is the leader in term {}, after batch {}", status.term, batch);
  else
    log(level, "cluster", "this node stepped down in term {}, after batch {}, because {}", status.term, batch,
        obstacle);

  led_term_ = status.term;
  context_.sequencer.set_sequencing(may_sequence);
  ++changes_;
  if (may_sequence) {
    context_.served = {batch, UINT64_MAX};
    leadership.sequencing.store(true, std::memory_order_relaxed);
  } else {
    context_.served.last = context_.pool.committed().read();
    context_.sequencer.set_step_downs(leadership.step_down());
  }
}

void LeaderGate::close() {
  context_.sequencer.set_sequencing(false);
  context_.sequencer.set_step_downs(context_.leadership.step_down());
  context_.leadership.leader.store(0, std::memory_order_relaxed);
  ++changes_;
}

void LeaderGate::watch_clock(const Now& now) {
  // Sample the peers' clocks more often while cluster time is unknown, because a leader cannot accept requests until it
  // can timestamp them.
  constexpr std::int64_t startup_interval_ns = 20'000'000;
  const bool has_time = clock_watch_.has_time();
  if (now.steady_ns - clock_requested_ns_ >= (has_time ? ClusterClock::check_interval_ns : startup_interval_ns)) {
    clock_requested_ns_ = now.steady_ns;
    for (const consensus::NodeId peer : context_.peers.connected())
      context_.peers.send(peer, PeerFrameKind::clock, object_bytes(clock_watch_.request()));
  } else if (has_time || context_.engine.status().role != consensus::Role::leader) {
    return;
  }

  clock_watch_.check(context_.engine.membership(), context_.engine.status().leader, context_.sequencer.end().time_ns);
  if (clock_watch_.has_time()) context_.writer.maintenance().set_boot_clock(context_.clock.boot_clock());

  const std::int64_t ahead_ns = clock_watch_.skew_ns();
  if (is_clock_off_ != (ahead_ns != 0)) {
    is_clock_off_ = ahead_ns != 0;
    if (is_clock_off_)
      log(LogLevel::error, "cluster",
          "this node's clock is {} s {} the majority; it cannot lead until the clock is corrected; check this "
          "host's time service",
          std::abs(ahead_ns) / 1'000'000'000, ahead_ns > 0 ? "ahead of" : "behind");
    else
      log(LogLevel::info, "cluster", "this node's clock agrees with the majority again");
  }

  const consensus::Status& status = context_.engine.status();
  if (is_clock_off_ && status.role == consensus::Role::leader && status.transferring_to == 0) transfer_.request();
}

void LeaderGate::on_clock(consensus::NodeId peer, const ClockBody& clock) {
  if (const auto reply = clock_watch_.receive(peer, clock))
    context_.peers.send(peer, PeerFrameKind::clock, object_bytes(*reply));
}

int LeaderGate::poll_read_index(const Now& now) {
  const auto ask = [this](consensus::NodeId voter, const TermBody& question) {
    context_.peers.send(voter, PeerFrameKind::term_question, object_bytes(question));
  };
  const ReadRounds& rounds = context_.leadership.reads;
  const std::uint64_t passed_before = rounds.passed();
  const int done = read_index_.work(now.steady_ns, context_.engine.status(), context_.engine.membership(),
                                    context_.pool.executed_by_all(), ask);
  if (rounds.passed() != passed_before)
    LOCKSTEP_CROSS_CHECK(answered_round_ == rounds.passed() || context_.is_sole_voter(),
                         "a query must not run before a peer has answered its leadership check");
  return done;
}

/// Answers the leader's ReadIndex leadership check, but only if this node is in the same term as the leader.
void LeaderGate::on_term_question(consensus::NodeId peer, const TermBody& question) {
  if (context_.state.is_working() && context_.engine.status().term == question.term)
    context_.peers.send(peer, PeerFrameKind::term_reply, object_bytes(question));
}

void LeaderGate::on_term_reply(consensus::NodeId peer, const TermBody& reply) {
  if (reply.round == context_.leadership.reads.begun()) answered_round_ = reply.round;
  read_index_.take_reply(peer, reply);
}

}  // namespace lockstep::cluster
