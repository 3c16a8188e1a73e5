// SPDX-License-Identifier: Apache-2.0
#pragma once

/// Raft messages. The transport encodes them, authenticates peers, and carries batch payloads and snapshot files.
/// Messages may be lost, delayed, duplicated or reordered.

#include <variant>

#include "cluster/consensus/entry.hpp"

namespace lockstep::consensus {

/// Snapshot metadata: the log prefix that a snapshot covers, and a description of its files that Raft does not read.
struct SnapshotMark {
  Index index = 0;  ///< Index of the last entry that the snapshot covers. That entry is committed and applied.
  Term term = 0;    ///< Term of the last included entry.
  Index membership_index = 0;
  Membership membership;  ///< Membership in effect at `index`.

  friend bool operator==(const SnapshotMark&, const SnapshotMark&) = default;
};

struct Snapshot {
  SnapshotMark mark;
  std::vector<std::byte> manifest;  ///< Describes the files a peer must fetch.

  friend bool operator==(const Snapshot&, const Snapshot&) = default;
};

/// Raft's RequestVote. In a pre-vote, `term` is the term the candidate would start.
struct VoteRequest {
  Term term = 0;
  Index last_index = 0;  ///< End of the candidate's durable log.
  Term last_term = 0;
  bool pre_vote = false;
  bool disrupt_leader = false;  ///< Asks for a vote even if a leader is active. Set in a leadership transfer.

  friend bool operator==(const VoteRequest&, const VoteRequest&) = default;
};

struct VoteReply {
  Term term = 0;
  bool granted = false;
  bool pre_vote = false;         ///< True in a reply to a pre-vote.
  bool needs_unanimity = false;  ///< The vote counts only if all voters grant theirs. See StoredState::lost_unsynced.

  friend bool operator==(const VoteReply&, const VoteReply&) = default;
};

/// Raft's AppendEntries. A heartbeat has no entries.
struct AppendRequest {
  Term term = 0;
  Index previous_index = 0;
  Term previous_term = 0;
  Index commit_index = 0;
  std::vector<Entry> entries;

  friend bool operator==(const AppendRequest&, const AppendRequest&) = default;
};

/// Acknowledges or rejects an AppendRequest.
struct AppendReply {
  Term term = 0;
  Index rejected_index = 0;  ///< The rejected previous_index, or 0 on success.
  /// The follower's last durable index that matches the leader's log. In a rejection, it tells the leader where to
  /// retry.
  Index last_index = 0;

  friend bool operator==(const AppendReply&, const AppendReply&) = default;
};

/// Raft's InstallSnapshot, without the data. The receiver fetches the snapshot files before calling Engine::receive().
struct InstallRequest {
  Term term = 0;
  Snapshot snapshot;

  friend bool operator==(const InstallRequest&, const InstallRequest&) = default;
};

/// Raft's TimeoutNow: makes an up-to-date follower start an election immediately.
struct ElectNow {
  Term term = 0;
  Index last_index = 0;
  Term last_term = 0;

  friend bool operator==(const ElectNow&, const ElectNow&) = default;
};

struct Message {
  NodeId peer = 0;  ///< Destination if outgoing, authenticated sender if incoming.
  std::variant<VoteRequest, VoteReply, AppendRequest, AppendReply, InstallRequest, ElectNow> body;

  friend bool operator==(const Message&, const Message&) = default;
};

}  // namespace lockstep::consensus
