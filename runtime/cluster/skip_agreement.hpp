// SPDX-License-Identifier: Apache-2.0
#pragma once

/// Lets the members agree on what to skip. The decision cannot go through the Raft log, because a halted member does
/// not lead. It needs every member, because any member may have released a result (runtime/crash/crash_record.hpp).
///
/// 1. While any member is halted, each member tells the others how it would vote (SkipVote).
/// 2. If these answers would lead to a skip, each member casts its vote. It stores the vote, and then executes nothing
///    from its first unseen batch on. A member that sees a cast vote casts its own too, so that the round ends.
/// 3. A member that has the votes of all members computes the decision from them with decide_skips(). Cast votes never
///    change, so every member computes the same one. The decision may be to skip nothing.
/// 4. That member stores the skips, and then starts the next round. It sends its skips ahead of any vote or batch, so
///    a member that learns of the new round, or receives a batch, has the skips.
/// 5. A member reopens after it has stored a skip. Each new leader appends the skips that its log lacks.
///
/// An operator's confirmed skip starts at step 4. A member that has executed the batch in its running process ignores
/// that skip until the skip record commits.
///
/// Runs on the replicator's thread, and blocks while it stores a vote or a skip. Only request() is thread-safe.

#include <atomic>
#include <cstdint>
#include <future>
#include <map>
#include <mutex>
#include <optional>
#include <vector>

#include "journal/repair/skips.hpp"
#include "runtime/cluster/context.hpp"
#include "runtime/cluster/health/loss_detector.hpp"
#include "runtime/cluster/membership/peer_roster.hpp"
#include "runtime/crash/bans.hpp"
#include "runtime/crash/crash_record.hpp"
#include "runtime/crash/skip_policy.hpp"

namespace lockstep::cluster {

class SkipAgreement {
 public:
  struct Options {
    CrashFile* file = nullptr;  ///< Must outlive the agreement. If null, the member never votes.
    Skips skips = {};
    std::uint64_t start_batch = 0;   ///< This process has replayed the journal after this batch.
    std::optional<Crash> halt = {};  ///< The crash that has halted this member.
    SkipChoice choice = {};          ///< What would remove the cause of that crash.
    bool is_automatic = false;
  };

  SkipAgreement(Context& context, const PeerRoster& roster, const LossDetector& losses, const Bans& bans,
                Options options);

  /// Asks to skip the invocation at which this member has halted. Without `is_confirmed`, all members must vote that
  /// they have released nothing of its batch. With it, a majority must be connected, and none may have executed it.
  /// If a connected member may have released the batch, the skip covers only the invocation.
  [[nodiscard]] std::future<Result<Skip>> request(const InvocationId& id, bool is_confirmed);

  /// On a leader, appends the skip records that the log lacks. Call before the sequencer takes requests. Returns the
  /// number of batches appended.
  int lead() { return context_.engine.status().term == led_term_ ? 0 : begin_term(); }
  /// Returns true if this member knows of a cast vote. Its round can end only with the same members.
  [[nodiscard]] bool is_voting() const;
  /// Returns true if `batch` lies between an operator's skip and its committed record. Members may have hashed such a
  /// batch without the skip.
  [[nodiscard]] bool is_voided_by_record(std::uint64_t batch) const;
  /// Returns true if this process executes `batch` with an operator's skip whose record has not committed.
  [[nodiscard]] bool follows_uncommitted_skip(std::uint64_t batch) const;
  /// Exchanges and counts the votes. Call periodically.
  void poll_votes();
  /// Looks for skip records in the batches up to `committed`, and puts them into effect. Call before the executors may
  /// run those batches.
  void note_committed(std::uint64_t committed);
  /// Reports the term and the commit index of an append request.
  void note_append_request(consensus::Term term, consensus::Index commit_index) {
    if (!knows_earlier_commits_) learn_earlier_commits(term, commit_index);
  }

  void on_connected(consensus::NodeId peer);
  void on_skip(consensus::NodeId peer, const Skip& skip);
  void on_vote(consensus::NodeId peer, const SkipVote& vote);

 private:
  struct Request {
    InvocationId id;
    bool is_confirmed = false;
    std::promise<Result<Skip>> outcome = {};
    std::uint64_t deadline_ms = 0;
  };

  int begin_term();
  void learn_earlier_commits(consensus::Term term, consensus::Index commit_index);
  [[nodiscard]] SkipVote own_vote() const;
  [[nodiscard]] std::optional<SkipVote> vote_of(consensus::NodeId member) const;
  [[nodiscard]] bool is_needed() const;
  void count_votes();
  [[nodiscard]] bool has_working_majority() const;
  void store_vote(const SkipVote& vote);
  void end_round(const std::vector<Skip>& decision);
  void adopt(const Skip& skip);
  void schedule_reopening();
  void send_votes();
  void update_hard_state();

  void serve_request();
  [[nodiscard]] std::optional<Result<Skip>> try_request(const Request& request);
  [[nodiscard]] const Skip* find_decided(const InvocationId& id) const;
  [[nodiscard]] bool is_known(const Skip& skip) const;

  Context& context_;
  const PeerRoster& roster_;
  const LossDetector& losses_;
  CrashFile* file_;
  const Bans& bans_;
  Skips skips_;
  std::uint64_t start_batch_;
  std::optional<Crash> halt_;
  SkipChoice choice_;
  bool is_automatic_;

  SkipVote stored_vote_;
  std::map<consensus::NodeId, SkipVote> votes_;  // The latest from each peer.
  std::uint64_t next_send_ms_ = 0;
  std::uint64_t reopen_at_ms_ = UINT64_MAX;
  consensus::Term led_term_ = 0;  // The last term in which this member, as leader, has appended its skips.
  bool knows_earlier_commits_ = false;

  std::optional<Request> request_;
  std::mutex mutex_;  // Guards `next_request_`.
  std::optional<Request> next_request_;
  std::atomic<bool> is_busy_{false};  // Set while a request has no outcome. Relaxed: the mutex orders the data.
};

}  // namespace lockstep::cluster
