// SPDX-License-Identifier: Apache-2.0
#pragma once

/// Version checks, type conversions and RAII wrappers for libraft. Only the engine uses them. Not thread-safe.
///
/// The engine uses libraft's accessors where they exist. The following fields of struct raft have no accessor and are
/// used directly. Any release can change their layout or meaning, so the build links only libraft 0.22.1. Review each
/// use, and RaftRules, before upgrading.
///
/// * Read: last_stored (the durable index), trail (the compaction point), configuration,
///   configuration_uncommitted_index, leader_state.promotee_id, election_timeout and pre_vote.
/// * Written: voted_for (to let a non-voter vote), candidate_state (to repeat the pre-vote in each term), tracer (to
///   disable tracing), and follower_state.current_leader and both randomized_election_timeout (for an EarlyElection).

#include <span>

extern "C" {
#include <raft.h>
}

#include "cluster/consensus/entry.hpp"

namespace lockstep::consensus {

static_assert(RAFT_VERSION_NUMBER == 2201, "lockstep requires libraft 0.22.1");
static_assert(sizeof(::raft) == 432, "struct raft must have the layout of libraft 0.22.1 without its v0 API");

/// libraft's update flags as constants. Its macros lack parentheses, so they are unsafe in expressions.
enum RaftUpdateFlag : unsigned {
  raft_update_term = (RAFT_UPDATE_CURRENT_TERM),
  raft_update_vote = (RAFT_UPDATE_VOTED_FOR),
  raft_update_entries = (RAFT_UPDATE_ENTRIES),
  raft_update_snapshot = (RAFT_UPDATE_SNAPSHOT),
  raft_update_messages = (RAFT_UPDATE_MESSAGES),
  raft_update_commit = (RAFT_UPDATE_COMMIT_INDEX),
};

// raft_state(), raft_leader() and raft_last_index() only read, but take a non-const pointer.
[[nodiscard]] inline auto state_of(const ::raft& node) {
  return raft_state(const_cast<::raft*>(&node));
}

[[nodiscard]] inline Index last_index_of(const ::raft& node) {
  return raft_last_index(const_cast<::raft*>(&node));
}

/// Returns the leader's ID, or 0 if it is unknown. Also returns 0 on a leader that is transferring leadership.
[[nodiscard]] inline NodeId leader_of(const ::raft& node) {
  raft_id id = 0;
  const char* address = nullptr;
  raft_leader(const_cast<::raft*>(&node), &id, &address);
  return id;
}

/// Converts to libraft's type. The caller must free the result with raft_configuration_close() or hand it to libraft.
[[nodiscard]] raft_configuration to_raft(const Membership& membership);
[[nodiscard]] Membership from_raft(const raft_configuration& configuration);
/// Converts an entry created by RaftEntries or by libraft.
[[nodiscard]] Entry from_raft(const raft_entry& entry);

/// Owns a raft_entry array and a single allocation for all payloads.
class RaftEntries {
 public:
  explicit RaftEntries(std::span<const Entry> entries);
  RaftEntries(const RaftEntries&) = delete;
  RaftEntries& operator=(const RaftEntries&) = delete;
  ~RaftEntries();

  [[nodiscard]] raft_entry* data() { return array_; }
  [[nodiscard]] unsigned size() const { return size_; }
  /// Gives up ownership of the payloads, which libraft now owns. This object still frees the entry array.
  void release_contents() { contents_ = nullptr; }
  void release_all() { contents_ = nullptr, array_ = nullptr; }

 private:
  unsigned size_;
  raft_entry* array_ = nullptr;
  void* contents_ = nullptr;
};

}  // namespace lockstep::consensus
