// SPDX-License-Identifier: Apache-2.0
#pragma once

/// Owns one libraft instance, passes events to it, and converts its output into an Update. libraft tracks only the
/// terms of log entries, so this class also stores the entries, the snapshot metadata and the appends in flight.
/// In all functions, `what` is the start of the error message. Not thread-safe.

#include <algorithm>
#include <deque>
#include <map>
#include <vector>

#include "cluster/consensus/descriptor_log.hpp"
#include "cluster/consensus/engine.hpp"
#include "cluster/consensus/raft_engine.hpp"
#include "cluster/consensus/raft_library.hpp"

namespace lockstep::consensus {

/// Tracks log appends that are not yet durable, and the last index that each will make durable. If a later append
/// truncates the log, the last indexes of the pending appends are lowered to match. Not thread-safe.
class AppendsInFlight {
 public:
  [[nodiscard]] Ticket begin(Index last) {
    appends_.push_back({++newest_, last});
    return newest_;
  }

  /// Excludes indexes `first` and above from all pending appends, because those entries were truncated.
  void truncate(Index first) {
    for (InFlight& append : appends_) append.last = std::min(append.last, first - 1);
  }

  /// Completes the append numbered `ticket` and all earlier ones. Returns the highest index they made durable, or 0.
  [[nodiscard]] Index finish(Ticket ticket) {
    Index last = 0;
    for (; !appends_.empty() && appends_.front().ticket <= ticket; appends_.pop_front())
      last = std::max(last, appends_.front().last);
    return last;
  }

  [[nodiscard]] Ticket newest() const { return newest_; }

 private:
  struct InFlight {
    Ticket ticket;
    Index last;
  };
  Ticket newest_ = 0;
  std::deque<InFlight> appends_;
};

class RaftAdapter {
 public:
  /// `options` must outlive this object.
  explicit RaftAdapter(const RaftOptions& options);
  RaftAdapter(const RaftAdapter&) = delete;
  RaftAdapter& operator=(const RaftAdapter&) = delete;
  ~RaftAdapter();

  /// Sets the time of the following events. Fails if an earlier error has stopped the engine.
  Result<void> begin_call(std::uint64_t now_ms);
  /// Passes `event` to libraft and adds its output to `update`. The engine stays usable after an error.
  Result<void> try_step(raft_event& event, const char* what, Update& update);
  /// Like try_step(), but an error stops the engine.
  Result<void> step(raft_event& event, const char* what, Update& update);
  /// Stops the engine because a Raft invariant was violated, and returns the error.
  std::unexpected<Error> stop(const char* what);

  // These functions do libraft's part of the Engine functions with the same names.
  Result<void> start(const StoredState& state, Update& update);
  Result<void> persisted(Ticket ticket, Update& update);
  Result<void> installed(Update& update);
  Result<void> timeout(Update& update);

  /// Appends entries to the leader's log, and returns the index of the first one.
  Result<Index> append_batches(std::span<const Descriptor> batches, Update& update);
  Result<Index> append(std::span<const Entry> entries, const char* what, Update& update);
  /// See Engine::submit_committed().
  Result<void> append_stored(Index count, const Descriptor& last, Update& update);
  /// Notifies libraft that the membership entry at `index` is committed.
  Result<void> commit_membership(Index index, Update& update);
  /// Discards the log entries that `snapshot` covers, except the last `trailing` ones.
  Result<void> compact(Snapshot snapshot, Index trailing, Update& update);
  Result<void> deliver(NodeId peer, raft_message& message, Update& update);
  Result<void> deliver_snapshot(NodeId peer, InstallRequest request, Update& update);
  /// Records a vote in the current term, bypassing libraft's voting rules.
  void vote_for(NodeId candidate, Update& update);
  /// Lets a follower grant votes, as if it had never heard from its leader.
  void forget_leader();
  /// Makes the next timeout() start an election. This node must not lead.
  void end_election_timeout();
  /// Sends `peer` a heartbeat with the commit index. Uses the peer's match index as previous_index, so that the peer's
  /// log consistency check passes.
  void send_commit_index(NodeId peer, Update& update) const;
  /// Copies libraft's membership if it has changed, and ends recovery if the log has reached the recovery target.
  void refresh();

  // These functions control whether this node may start elections. See the Engine functions of the same names.
  void may_lead(bool allowed);
  void start_recovery();
  /// Returns true if the target changed.
  bool limit_recovery_target(Term term, Index last_index);

  [[nodiscard]] bool is_recovering() const { return recovery_target_index_ != 0; }
  /// See StoredState::lost_unsynced.
  [[nodiscard]] bool needs_unanimity() const { return is_recovering() && lost_unsynced_; }
  [[nodiscard]] bool may_campaign() const { return may_lead_ && (!is_recovering() || lost_unsynced_); }
  /// Returns true if a log with this last entry may lack entries that this node acknowledged and then lost.
  [[nodiscard]] bool is_below_recovery_target(Term last_term, Index last_index) const;

  [[nodiscard]] const ::raft& state() const { return raft_; }
  [[nodiscard]] std::uint64_t now_ms() const { return now_ms_; }
  [[nodiscard]] bool leads() const { return state_of(raft_) == RAFT_LEADER; }
  [[nodiscard]] Role role() const {
    return leads() ? Role::leader : state_of(raft_) == RAFT_CANDIDATE ? Role::candidate : Role::follower;
  }
  [[nodiscard]] Term term() const { return raft_current_term(&raft_); }
  [[nodiscard]] Index last_index() const { return last_index_of(raft_); }
  [[nodiscard]] Index durable_index() const { return raft_.last_stored; }
  [[nodiscard]] Index commit_index() const { return commit_index_; }
  /// Returns the index of a membership entry that commit_membership() has not reported yet, or 0.
  [[nodiscard]] Index uncommitted_membership_index() const { return raft_.configuration_uncommitted_index; }
  /// Returns the membership as of the last refresh().
  [[nodiscard]] const Membership& membership() const { return membership_; }
  [[nodiscard]] const DescriptorLog& log() const { return log_; }
  /// Returns 0 if the entry is neither in the log nor the snapshot's last entry.
  [[nodiscard]] Term term_of(Index index) const;
  [[nodiscard]] const std::optional<Snapshot>& snapshot() const { return snapshot_; }
  [[nodiscard]] bool is_installing() const { return installing_.has_value(); }
  /// Returns the index of the last snapshot sent to `peer`, or 0.
  [[nodiscard]] Index snapshot_sent_to(NodeId peer) const;
  [[nodiscard]] std::optional<PeerProgress> progress(NodeId member) const;
  [[nodiscard]] std::optional<Index> match_index(NodeId member) const;

 private:
  [[nodiscard]] std::unexpected<Error> error_of(int raft_error, const char* what) const;
  void report_vote(Update& update);
  void report_entries(const raft_update& output, Update& update);
  void report_install(const raft_update& output, Update& update);
  void report_messages(const raft_event& cause, const raft_update& output, Update& update);
  void report_message(const raft_message& message, Update& update);
  void advance_commit_index();

  const RaftOptions& options_;
  ::raft raft_{};
  std::optional<Error> fatal_error_;  ///< The error that stopped the engine. All later calls return it.
  std::uint64_t now_ms_ = 0;
  std::map<NodeId, std::uint64_t> heartbeat_due_ms_;  ///< See report_messages().
  bool may_lead_ = true;
  bool lost_unsynced_ = false;
  Index recovery_target_index_ = 0;
  Term recovery_target_term_ = 0;
  HardVote vote_;
  Index commit_index_ = 0;
  std::vector<raft_entry> lent_entries_;  ///< Their payloads belong to the caller of append_batches().
  DescriptorLog log_;
  AppendsInFlight in_flight_;
  std::optional<Snapshot> snapshot_;
  std::optional<Snapshot> installing_;
  Snapshot incoming_snapshot_;  ///< The leader's snapshot, until libraft accepts it.
  std::map<NodeId, Index> snapshot_sent_to_;
  const raft_server* known_servers_ = nullptr;  ///< libraft's member array. A new address signals a change.
  Index known_change_ = 0;
  Membership membership_;
};

}  // namespace lockstep::consensus
