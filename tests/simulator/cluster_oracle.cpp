// SPDX-License-Identifier: Apache-2.0
#include "tests/simulator/cluster_oracle.hpp"

#include <fmt/format.h>

#include <algorithm>
#include <ranges>
#include <vector>

#include "cluster/consensus/testing/forwarding_engine.hpp"

namespace lockstep::testing {
namespace {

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
      log_.append_range(append.entries);
    }
  }
  void adjust(consensus::Status& status) override {
    if (status.role == consensus::Role::leader) oracle_.leads(node_, status.term);
    if (std::exchange(seen_resumption_, status.resumed_after_index) != status.resumed_after_index)
      oracle_.resumed(node_, status.resumed_after_index);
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
  consensus::Index seen_resumption_ = 0;
};

}  // namespace

void ClusterOracle::report_violation(std::string_view violated, std::string text) {
  if (!broken_.empty()) return;
  broken_ = violated;
  violation_ = std::move(text);
}

std::unique_ptr<consensus::Engine> ClusterOracle::watch(consensus::NodeId node,
                                                        std::unique_ptr<consensus::Engine> engine) {
  return std::make_unique<WatchedEngine>(std::move(engine), node, *this);
}

void ClusterOracle::leads(consensus::NodeId node, consensus::Term term) {
  const auto [known, first] = leader_of_.try_emplace(term, node);
  if (known->second != node)
    report_violation(invariant::one_leader,
                     fmt::format("nodes {} and {} are both leaders in term {}", known->second, node, term));
}

void ClusterOracle::voted(consensus::NodeId voter, consensus::Term term, consensus::NodeId candidate) {
  const auto [known, first] = vote_of_.try_emplace(std::pair(voter, term), candidate);
  if (known->second != candidate)
    report_violation(invariant::one_vote, fmt::format("node {} votes for nodes {} and {} in term {}", voter,
                                                      known->second, candidate, term));
}

void ClusterOracle::committed(consensus::NodeId node, consensus::Index index, const Entry& entry) {
  const auto [known, first] = history_.try_emplace(index, entry);
  if (known->second != entry)
    return report_violation(invariant::same_journal,
                            fmt::format("node {} committed a conflicting entry at index {}: term {}, expected {}", node,
                                        index, entry.term, known->second.term));
  if (!first || index != committed_index() || entry.kind != consensus::EntryKind::batch) return;
  const consensus::Descriptor& batch = entry.descriptor;
  if (batch.first_stamp_ns < last_stamp_ns_ || batch.last_stamp_ns < batch.first_stamp_ns)
    report_violation(invariant::time_monotonic,
                     fmt::format("batch {} has timestamps {} to {}, but the previous batch ended at {}", index,
                                 batch.first_stamp_ns, batch.last_stamp_ns, last_stamp_ns_));
  last_stamp_ns_ = batch.last_stamp_ns;
}

void ClusterOracle::resumed(consensus::NodeId node, consensus::Index index) {
  if (!may_lose_entries_)
    return report_violation(invariant::true_loss_reports, fmt::format("node {} resumed after batch {}", node, index));
  ++loss_reports_;
  lost_entries_ += std::erase_if(history_, [&](const auto& entry) { return entry.first > index; });
  std::erase_if(roots_, [&](const auto& root) { return root.first > index; });
  last_stamp_ns_ = INT64_MIN;
  for (const auto& [kept_index, entry] : history_)
    if (entry.kind == consensus::EntryKind::batch) last_stamp_ns_ = entry.descriptor.last_stamp_ns;
}

void ClusterOracle::doubt_hashes_after(consensus::Index index) {
  if (!has_doubts()) doubted_.emplace_back(index, UINT64_MAX);
  doubted_.back().first = std::min(doubted_.back().first, index);
}

consensus::Index ClusterOracle::hashed_index_before(std::uint64_t seq) const {
  for (const auto& [index, entry] : std::views::reverse(roots_))
    if (entry.last_seq < seq) return index;
  return 0;
}

void ClusterOracle::fenced(consensus::NodeId node) {
  if (compares_roots_ && !has_doubts())
    report_violation(invariant::equal_states, fmt::format("node {} is fenced", node));
}

void ClusterOracle::recorded(consensus::NodeId node, const HashEntry& entry) {
  const auto covers = [&](const auto& range) { return range.first < entry.index && entry.index <= range.second; };
  if (!compares_roots_ || std::ranges::any_of(doubted_, covers)) return;

  const auto [first, is_new] = roots_.try_emplace(entry.index, entry);
  const HashEntry& known = first->second;
  roots_compared_ += is_new ? 0 : 1;
  if (known.chain != entry.chain || known.state_root != entry.state_root || known.effects != entry.effects)
    report_violation(invariant::equal_states, fmt::format("node {} diverged at batch {}", node, entry.index));
}

}  // namespace lockstep::testing
