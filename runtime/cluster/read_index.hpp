// SPDX-License-Identifier: Apache-2.0
#pragma once

/// ReadIndex: lets a leader answer queries without writing them to the log, and yet never from state that is older than
/// what anybody has been told before. Queries wait for a round that begins after they came (ReadRounds); one at a time
/// serves all that wait.
///
///     queries come ──▶ a round begins: notes term T and commit index C, asks the voters "are you still in term T?"
///                          │ a majority says yes, itself included, and this node still leads in T
///                          ▼
///                      executed up to C ──▶ its queries go to the executors
///
/// Why no answer is too old. Say something was told to a client before the round began, of batch B. Then B <= C:
///   * B was committed in T or before. This node is settled: it has applied an entry of its own term, and so knows all
///     that was committed before T, and what is committed in T is committed by itself.
///   * B was not committed in a later term. Its leader would have been elected before the round began, by a majority of
///     the voters it knew; of these, one at least is among those who have said yes since. But who votes in a term is in
///     it, stores that before its vote leaves, and is never again in an older one, whatever becomes of the process (and
///     who has lost its disk does not come back as the voter it was): it would not have said yes.
/// Two majorities meet although the voters may be changing: a leader changes them one at a time, each time once the
/// change before is committed and only when it is settled, so what this node takes for the voters and what a later
/// leader was elected by differ by one at most. Elections that are won after the round began do no harm: the query was
/// under way meanwhile, so its answer may come before what they lead to. No clock is trusted, and no lease is held.
/// Source: D. Ongaro, Consensus: Bridging Theory and Practice, 2014, section 6.4.
///
/// A round that leadership is lost in comes to nothing; who waited for it passes with a later one, or is sent away by
/// the perimeter. Which queries wait, and how many may, is the perimeter's business. One thread, the replicator's.

#include <cstdint>
#include <functional>
#include <vector>

#include "consensus/engine.hpp"
#include "runtime/cluster/transport/peer_frames.hpp"
#include "runtime/core/leadership.hpp"

namespace lockstep::cluster {

class ReadIndex {
 public:
  using Ask = std::function<void(consensus::NodeId, const TermBody&)>;

  ReadIndex(consensus::NodeId self, ReadRounds& rounds) : self_(self), rounds_(rounds) {}

  /// Begins and ends rounds; once a turn, with the engine's status and members, and how far all executors are. Returns
  /// how much was done.
  int work(std::int64_t now_ns, const consensus::Status& status, const consensus::Membership& members,
           consensus::Index executed, const Ask& ask);
  /// The voter is still in that term.
  void take_reply(consensus::NodeId voter, const TermBody& reply);
  /// When to work at the latest.
  [[nodiscard]] std::int64_t deadline_ns() const { return ask_at_ns_; }

 private:
  void begin(const consensus::Status& status);
  [[nodiscard]] bool has_said_yes(consensus::NodeId voter) const;
  [[nodiscard]] bool is_confirmed(const consensus::Membership& members) const;

  consensus::NodeId self_;
  ReadRounds& rounds_;
  bool is_open_ = false;  ///< the round rounds_.begun is under way
  consensus::Term term_ = 0;
  consensus::Index index_ = 0;               ///< committed when it began
  std::vector<consensus::NodeId> said_yes_;  ///< in it
  std::int64_t ask_at_ns_ = INT64_MAX;       ///< when to ask, again, who has not said yes
};

}  // namespace lockstep::cluster
