// SPDX-License-Identifier: Apache-2.0
#pragma once

/// ReadIndex serves linearizable queries on the leader without writing them to the log. Each query waits for a
/// leadership check (a round; see ReadRounds) that starts after the query arrives. One round runs at a time and serves
/// all waiting queries:
///
///     1. Record term T and commit index C, and ask each voter whether it is still in term T.
///     2. Wait until a quorum, including this node, confirms while this node is still the leader of T.
///     3. Wait until batch C is executed, then release the queries to the executors.
///
/// Safety: if a client saw a result of batch B before the round started, then B <= C.
/// * If B was committed in T or earlier, C covers it, because this leader has applied an entry of its own term.
/// * B cannot have been committed in a later term. That term's election quorum would include a voter that later
///   confirmed T, which is impossible. A voter persists a term before voting in it, and a voter that lost its disk
///   cannot rejoin as a voter.
///
/// The quorums also intersect during membership changes. A leader changes one voter at a time, and only after it has
/// committed the previous change and an entry of its own term. An election won after the round starts is concurrent
/// with the query, so the query may be ordered first. No clock or lease is used. Source: D. Ongaro, Consensus: Bridging
/// Theory and Practice, 2014, section 6.4.
///
/// If this node loses leadership, the check in progress is abandoned. Its queries wait for a later check, or are
/// rejected by the client I/O layer, which owns the queue of waiting queries. Runs on the replicator's thread.

#include <cstdint>
#include <functional>
#include <vector>

#include "cluster/consensus/engine.hpp"
#include "cluster/transport/peer_frames.hpp"
#include "runtime/core/leadership.hpp"

namespace lockstep::cluster {

class ReadIndex {
 public:
  using Ask = std::function<void(consensus::NodeId, const TermBody&)>;

  ReadIndex(consensus::NodeId self, ReadRounds& rounds) : self_(self), rounds_(rounds) {}

  /// Confirms leadership with a quorum, then lets the waiting read-only queries run. Call once per poll iteration.
  /// `executed` is the last log index applied to the state machine. Returns the amount of work done.
  int work(std::int64_t now_ns, const consensus::Status& status, const consensus::Membership& members,
           consensus::Index executed, const Ask& ask);
  /// Records a voter's confirmation of the term.
  void take_reply(consensus::NodeId voter, const TermBody& reply);
  /// Returns the time by which work() must be called again.
  [[nodiscard]] std::int64_t deadline_ns() const { return retry_at_ns_; }

 private:
  void begin(const consensus::Status& status);
  [[nodiscard]] bool has_confirmed(consensus::NodeId voter) const;
  [[nodiscard]] bool is_confirmed(const consensus::Membership& members) const;

  consensus::NodeId self_;
  ReadRounds& rounds_;
  bool is_open_ = false;  ///< A leadership check is in progress.
  consensus::Term term_ = 0;
  consensus::Index index_ = 0;                   ///< Commit index when the leadership check began.
  std::vector<consensus::NodeId> confirmed_by_;  ///< Voters that answered the current leadership check.
  std::int64_t retry_at_ns_ = INT64_MAX;         ///< When to resend to voters that have not answered.
};

}  // namespace lockstep::cluster
