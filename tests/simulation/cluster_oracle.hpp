// SPDX-License-Identifier: Apache-2.0
#pragma once

/// Checks cluster invariants after every step, using engine output (via WatchedEngine) and recorded state hashes. Keeps
/// the first violation. Client-side checks are in register_history.hpp and simulated_client.hpp. Not thread-safe.

#include <fmt/format.h>

#include <algorithm>
#include <cstdint>
#include <map>
#include <memory>
#include <string>
#include <string_view>
#include <utility>
#include <vector>

#include "consensus/testing/forwarding_engine.hpp"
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
inline constexpr std::string_view members_live = "no member fails unexpectedly";
inline constexpr std::string_view exactly_once = "each request executes exactly once";
inline constexpr std::string_view linearizable = "registers are linearizable";
inline constexpr std::string_view convergence = "the cluster converges after faults stop";
}  // namespace invariant

class ClusterOracle {
 public:
  using Entry = consensus::Entry;

  /// Returns the first violated invariant, or an empty string.
  [[nodiscard]] std::string_view broken() const { return broken_; }
  [[nodiscard]] const std::string& violation() const { return violation_; }
  void report_violation(std::string_view violated, std::string text) {
    if (!broken_.empty()) return;
    broken_ = violated;
    violation_ = std::move(text);
  }

  void leads(consensus::NodeId node, consensus::Term term) {
    const auto [known, first] = leader_of_.emplace(term, node);
    if (known->second != node)
      report_violation(invariant::one_leader,
                       fmt::format("nodes {} and {} are both leaders in term {}", known->second, node, term));
  }
  /// Records a vote when the candidate receives it. Undelivered votes do not count.
  void voted(consensus::NodeId voter, consensus::Term term, consensus::NodeId candidate) {
    const auto [known, first] = vote_of_.emplace(std::pair(voter, term), candidate);
    if (known->second != candidate)
      report_violation(invariant::one_vote, fmt::format("node {} votes for nodes {} and {} in term {}", voter,
                                                        known->second, candidate, term));
  }
  /// Records that `node` committed `entry`. Each node reports its entries in order.
  void committed(consensus::NodeId node, consensus::Index index, const Entry& entry) {
    const auto [known, first] = history_.emplace(index, entry);
    if (known->second != entry)
      return report_violation(invariant::same_journal,
                              fmt::format("node {} committed a conflicting entry at index {}: term {}, expected {}",
                                          node, index, entry.term, known->second.term));
    if (!first || entry.kind != consensus::EntryKind::batch) return;
    const consensus::Descriptor& batch = entry.descriptor;
    if (batch.first_stamp_ns < last_stamp_ns_ || batch.last_stamp_ns < batch.first_stamp_ns)
      report_violation(invariant::time_monotonic,
                       fmt::format("batch {} has timestamps {} to {}, but the previous batch ended at {}", index,
                                   batch.first_stamp_ns, batch.last_stamp_ns, last_stamp_ns_));
    last_stamp_ns_ = batch.last_stamp_ns;
  }
  /// Disables state hash comparison, for tests of the cluster's own divergence detection.
  void disable_state_checks() { compares_roots_ = false; }
  void fenced(consensus::NodeId node) {
    if (compares_roots_) report_violation(invariant::equal_states, fmt::format("node {} is fenced", node));
  }
  void recorded(consensus::NodeId node, const HashEntry& entry) {
    if (!compares_roots_) return;
    const auto [first, is_new] = roots_.emplace(entry.index, entry);
    const HashEntry& known = first->second;
    roots_compared_ += is_new ? 0 : 1;
    if (known.chain != entry.chain || known.state_root != entry.state_root || known.effects != entry.effects)
      report_violation(invariant::equal_states, fmt::format("node {} diverged at batch {}", node, entry.index));
  }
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
};

/// Reports an engine's votes, leadership and commits to the oracle.
class WatchedEngine final : public consensus::testing::ForwardingEngine {
 public:
  WatchedEngine(std::unique_ptr<consensus::Engine> engine, consensus::NodeId node, ClusterOracle& oracle)
      : ForwardingEngine(std::move(engine)), node_(node), oracle_(oracle) {}

 private:
  void before_start(consensus::StoredState& state) override {
    first_ = state.first_index;
    log_ = state.entries;
  }
  void before_receive(consensus::Message& message) override {
    if (const auto* const reply = std::get_if<consensus::VoteReply>(&message.body);
        reply != nullptr && reply->granted && !reply->pre_vote)
      oracle_.voted(message.peer, reply->term, node_);
  }
  void after(std::uint64_t /*now_ms*/, consensus::Update& update) override {
    if (update.install) {
      first_ = update.install->mark.index + 1;
      log_.clear();
    }
    for (const consensus::Append& append : update.appends) {
      if (append.first_index < first_ || append.first_index > first_ + log_.size()) {
        first_ = append.first_index;
        log_.clear();
      }
      log_.resize(append.first_index - first_);
      log_.insert(log_.end(), append.entries.begin(), append.entries.end());
    }
  }
  void adjust(consensus::Status& status) override {
    if (status.role == consensus::Role::leader) oracle_.leads(node_, status.term);
    if (status.commit_index < seen_commit_)
      oracle_.report_violation(invariant::commit_monotonic, fmt::format("node {}: commit index decreased from {} to {}",
                                                                        node_, seen_commit_, status.commit_index));
    for (consensus::Index index = std::max(seen_commit_ + 1, first_);
         index <= status.commit_index && index - first_ < log_.size(); ++index)
      oracle_.committed(node_, index, log_[index - first_]);
    seen_commit_ = status.commit_index;
  }

  consensus::NodeId node_;
  ClusterOracle& oracle_;
  consensus::Index first_ = 1;  ///< Index of log_[0].
  std::vector<consensus::Entry> log_;
  consensus::Index seen_commit_ = 0;
};

}  // namespace lockstep::testing
