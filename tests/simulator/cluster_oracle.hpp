// SPDX-License-Identifier: Apache-2.0
#pragma once

/// Checks a simulated cluster's invariants by observing each member's Raft engine and state hashes. Keeps only the
/// first violation. The test clients check replies themselves. Not thread-safe.

#include <cstdint>
#include <map>
#include <memory>
#include <string>
#include <string_view>
#include <utility>
#include <vector>

#include "cluster/consensus/engine.hpp"
#include "journal/format/hash_log.hpp"

namespace lockstep::testing {

/// Invariant names used in failure reports.
namespace invariant {
inline constexpr std::string_view one_leader = "at most one leader per term";
inline constexpr std::string_view one_vote = "at most one vote per node and term";
inline constexpr std::string_view same_journal = "committed entries match on all members";
inline constexpr std::string_view commit_monotonic = "the commit index never decreases";
inline constexpr std::string_view time_monotonic = "timestamps never decrease";
inline constexpr std::string_view equal_states = "state hashes match at each checkpoint";
inline constexpr std::string_view members_start = "every member can restart";
inline constexpr std::string_view members_stay_up = "no member fails unexpectedly";
inline constexpr std::string_view exactly_once = "each request executes exactly once";
inline constexpr std::string_view linearizable = "registers are linearizable";
inline constexpr std::string_view results_are_final = "every result that a client saw is in the final history";
inline constexpr std::string_view journal_replays = "the journal replays to the recorded hashes";
inline constexpr std::string_view true_loss_reports = "a loss is reported only after a majority has lost power";
inline constexpr std::string_view convergence = "the cluster converges after faults stop";
inline constexpr std::string_view backup_completes = "the backup reaches the cluster's end after faults stop";
inline constexpr std::string_view backup_restores = "every range of the backup restores to the recorded hashes";
inline constexpr std::string_view backup_keeps = "the backup keeps the history of its retention period";
inline constexpr std::string_view backup_names_cause = "a backup stops only with an error that names the real cause";
inline constexpr std::string_view calls_run_once = "each call between groups runs once, in order, and has one outcome";
inline constexpr std::string_view upgraded_runs_once = "each actor runs upgraded() once, before any other handler";
inline constexpr std::string_view losses_are_known = "a node that has lost acknowledged batches knows that";
inline constexpr std::string_view sessions_end = "the session of a dead client ends";
inline constexpr std::string_view live_queries_follow =
    "a live query's results are true, in order, and end with the last";
inline constexpr std::string_view hosted_objects_follow = "a hosted object has exactly the changes that were committed";
inline constexpr std::string_view limited_never_ran = "a request that a client reports as limited has not run";
inline constexpr std::string_view fair_shares = "one principal cannot take the service from another";
inline constexpr std::string_view blocks_hold = "members admit exactly the principals that are not blocked";
inline constexpr std::string_view few_outages = "one faulty handler causes few outages";
inline constexpr std::string_view links_drain = "all calls between groups complete after faults stop";
inline constexpr std::string_view whole_migration = "an upgrade gives the root of a migration of the whole state";
inline constexpr std::string_view tokens_expire = "an expired token ends its connection, but not its session";
}  // namespace invariant

class ClusterOracle {
 public:
  using Entry = consensus::Entry;

  /// Returns the first violated invariant, or an empty string.
  [[nodiscard]] std::string_view broken() const { return broken_; }
  [[nodiscard]] const std::string& violation() const { return violation_; }
  void report_violation(std::string_view violated, std::string text);

  /// Wraps the Raft engine of `node`, so that this checker sees its votes, leadership and commits.
  [[nodiscard]] std::unique_ptr<consensus::Engine> watch(consensus::NodeId node,
                                                         std::unique_ptr<consensus::Engine> engine);

  void leads(consensus::NodeId node, consensus::Term term);
  /// Records a vote when the candidate receives it. Undelivered votes do not count.
  void voted(consensus::NodeId voter, consensus::Term term, consensus::NodeId candidate);
  /// Records that `node` committed `entry`. Each node reports its entries in order.
  void committed(consensus::NodeId node, consensus::Index index, const Entry& entry);
  /// Lets the cluster drop committed entries, provided that the new leader reports it.
  void allow_reported_loss() { may_lose_entries_ = true; }
  /// Records that `node` reports the possible loss of the entries after `index`.
  void resumed(consensus::NodeId node, consensus::Index index);
  [[nodiscard]] std::uint64_t loss_reports() const { return loss_reports_; }
  [[nodiscard]] std::uint64_t lost_entries() const { return lost_entries_; }
  /// Stops comparing state hashes, for tests in which the cluster itself must detect that a member's state differs.
  void disable_state_checks() { compares_roots_ = false; }
  /// Allows fenced members, and other hashes after batch `index`, until trust_hashes_after() is called.
  void doubt_hashes_after(consensus::Index index);
  void trust_hashes_after(consensus::Index index) { doubted_.back().second = index; }
  [[nodiscard]] bool has_doubts() const { return !doubted_.empty() && doubted_.back().second == UINT64_MAX; }
  /// Returns the newest hashed batch that ends before `seq`, or 0.
  [[nodiscard]] consensus::Index hashed_index_before(std::uint64_t seq) const;
  void fenced(consensus::NodeId node);
  void recorded(consensus::NodeId node, const HashEntry& entry);
  /// Returns the number of state hashes compared with an earlier hash for the same batch.
  [[nodiscard]] std::uint64_t roots_compared() const { return roots_compared_; }
  [[nodiscard]] std::uint64_t terms() const { return leader_of_.size(); }
  [[nodiscard]] consensus::Index committed_index() const { return history_.empty() ? 0 : history_.rbegin()->first; }

 private:
  std::string_view broken_;
  std::string violation_;
  std::map<consensus::Term, consensus::NodeId> leader_of_;
  std::map<std::pair<consensus::NodeId, consensus::Term>, consensus::NodeId> vote_of_;
  std::map<consensus::Index, Entry> history_;
  std::int64_t last_stamp_ns_ = INT64_MIN;
  std::map<std::uint64_t, HashEntry> roots_;
  std::uint64_t roots_compared_ = 0;
  bool compares_roots_ = true;
  std::vector<std::pair<consensus::Index, consensus::Index>> doubted_;  // Each range excludes its first batch.
  bool may_lose_entries_ = false;
  std::uint64_t loss_reports_ = 0;
  std::uint64_t lost_entries_ = 0;
};

}  // namespace lockstep::testing
