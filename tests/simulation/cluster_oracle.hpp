// SPDX-License-Identifier: Apache-2.0
#pragma once

/// ClusterOracle: knows what may never be in a cluster of whole nodes, and sees every step of each: what engines say
/// (through WatchedEngine), and what members recorded of their state. It keeps the first thing that was violated, and
/// the name of what it violates. Not checked here: what clients see (register_history.hpp, simulated_client.hpp). One
/// thread.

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

/// What a simulated cluster is held against.
namespace promise {
inline constexpr std::string_view one_leader = "one leader a term";
inline constexpr std::string_view one_vote = "one vote a term";
inline constexpr std::string_view same_journal = "one entry at one index";
inline constexpr std::string_view commit_stays = "the commit index never falls";
inline constexpr std::string_view time_goes_on = "stamps never run back";
inline constexpr std::string_view equal_states = "equal roots at each checkpoint";
inline constexpr std::string_view members_start = "every member starts again";
inline constexpr std::string_view members_live = "no member fails, or trips over itself";
inline constexpr std::string_view exactly_once = "each request runs once, and has one answer";
inline constexpr std::string_view linearizable = "registers are linearizable";
inline constexpr std::string_view convergence = "all is well again, in time";
}  // namespace promise

class ClusterOracle {
 public:
  using Entry = consensus::Entry;

  /// The promise that was broken first; empty while none is.
  [[nodiscard]] std::string_view broken() const { return broken_; }
  [[nodiscard]] const std::string& complaint() const { return complaint_; }
  void complain(std::string_view promised, std::string text) {
    if (!broken_.empty()) return;
    broken_ = promised;
    complaint_ = std::move(text);
  }

  void leads(consensus::NodeId node, consensus::Term term) {
    const auto [known, first] = leader_of_.emplace(term, node);
    if (known->second != node)
      complain(promise::one_leader, fmt::format("nodes {} and {} lead in term {}", known->second, node, term));
  }
  /// Seen where it arrives: what never left its node is no vote.
  void voted(consensus::NodeId voter, consensus::Term term, consensus::NodeId candidate) {
    const auto [known, first] = vote_of_.emplace(std::pair(voter, term), candidate);
    if (known->second != candidate)
      complain(promise::one_vote,
               fmt::format("node {} votes for nodes {} and {} in term {}", voter, known->second, candidate, term));
  }
  /// A node takes the entry for committed. Each node says so of all, from the first one it knows of on.
  void committed(consensus::NodeId node, consensus::Index index, const Entry& entry) {
    const auto [known, first] = history_.emplace(index, entry);
    if (known->second != entry)
      return complain(promise::same_journal, fmt::format("node {} has another entry than others committed at {}: of "
                                                         "term {}, not {}",
                                                         node, index, entry.term, known->second.term));
    if (!first || entry.kind != consensus::EntryKind::batch) return;
    const consensus::Descriptor& batch = entry.descriptor;
    if (batch.first_stamp_ns < last_stamp_ns_ || batch.last_stamp_ns < batch.first_stamp_ns)
      complain(promise::time_goes_on, fmt::format("batch {} is stamped {} to {}, behind {}", index,
                                                  batch.first_stamp_ns, batch.last_stamp_ns, last_stamp_ns_));
    last_stamp_ns_ = batch.last_stamp_ns;
  }
  /// Whether members find out for themselves that their states differ is what is tried.
  void leave_states_to_members() { compares_roots_ = false; }
  void fenced(consensus::NodeId node) {
    if (compares_roots_) complain(promise::equal_states, fmt::format("node {} is fenced", node));
  }
  void recorded(consensus::NodeId node, const HashEntry& entry) {
    if (!compares_roots_) return;
    const auto [first, is_new] = roots_.emplace(entry.index, entry);
    const HashEntry& known = first->second;
    roots_compared_ += is_new ? 0 : 1;
    if (known.chain != entry.chain || known.state_root != entry.state_root || known.effects != entry.effects)
      complain(promise::equal_states,
               fmt::format("node {} came to another state at batch {} than others", node, entry.index));
  }
  /// Roots that more than one member, or one more than once, has come to.
  [[nodiscard]] std::uint64_t roots_compared() const { return roots_compared_; }
  [[nodiscard]] std::uint64_t terms() const { return leader_of_.size(); }
  [[nodiscard]] consensus::Index committed_index() const { return history_.empty() ? 0 : history_.rbegin()->first; }

 private:
  std::string_view broken_;
  std::string complaint_;
  std::map<consensus::Term, consensus::NodeId> leader_of_;
  std::map<std::pair<consensus::NodeId, consensus::Term>, consensus::NodeId> vote_of_;
  std::map<consensus::Index, Entry> history_;
  std::int64_t last_stamp_ns_ = INT64_MIN;
  std::map<std::uint64_t, HashEntry> roots_;
  std::uint64_t roots_compared_ = 0;
  bool compares_roots_ = true;
};

/// One life of a member's engine, faulty or not, under the oracle's eyes.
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
      oracle_.complain(promise::commit_stays, fmt::format("node {}: the commit index falls from {} to {}", node_,
                                                          seen_commit_, status.commit_index));
    for (consensus::Index index = std::max(seen_commit_ + 1, first_);
         index <= status.commit_index && index - first_ < log_.size(); ++index)
      oracle_.committed(node_, index, log_[index - first_]);
    seen_commit_ = status.commit_index;
  }

  consensus::NodeId node_;
  ClusterOracle& oracle_;
  consensus::Index first_ = 1;  ///< of log_
  std::vector<consensus::Entry> log_;
  consensus::Index seen_commit_ = 0;
};

}  // namespace lockstep::testing
