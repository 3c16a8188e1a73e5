// SPDX-License-Identifier: Apache-2.0
#include "cluster/recovery/checkpoint_agreement.hpp"

#include <fmt/format.h>

#include <algorithm>
#include <utility>

#include "lockstep/detail/assert.hpp"

namespace lockstep::cluster {

namespace {

bool is_same(const Checkpoint& one, const Checkpoint& other) {
  return one.root == other.root && one.effects == other.effects && one.chain == other.chain;
}

}  // namespace

void CheckpointAgreement::note_log_only(consensus::NodeId node, bool is_log_only) {
  if (is_log_only) {
    log_only_nodes_.insert(node);
  } else {
    log_only_nodes_.erase(node);
    if (fenced_nodes_.erase(node) != 0) unfenced_nodes_.insert(node);
  }
}

void CheckpointAgreement::forget_reports_ahead(consensus::NodeId node) {
  for (auto& [number, batch] : batches_)
    if (!batch.by_node.contains(self_)) batch.by_node.erase(node);
}

AgreementVerdict CheckpointAgreement::note(consensus::NodeId node, const Checkpoint& checkpoint) {
  // Only the newest `kept` checkpoints are stored. Ignore a report that is older than all of them.
  if (batches_.size() >= kept && checkpoint.batch < batches_.begin()->first) return {};

  Batch& batch = batches_[checkpoint.batch];
  if (!batch.by_node.emplace(node, checkpoint).second) return {};

  const AgreementVerdict verdict = evaluate(checkpoint.batch, batch, node);
  while (batches_.size() > kept) batches_.erase(batches_.begin());
  return verdict;
}

bool CheckpointAgreement::is_voter(consensus::NodeId node) const {
  return std::ranges::contains(voters_, node);
}

std::size_t CheckpointAgreement::count_equal(const Batch& batch, const Checkpoint& checkpoint) const {
  return static_cast<std::size_t>(std::ranges::count_if(
      batch.by_node, [&](const auto& known) { return is_voter(known.first) && is_same(known.second, checkpoint); }));
}

/// Returns true if a majority has reported `checkpoint` or was fenced before it, and the other voters are down. A
/// fenced voter will take this state.
bool CheckpointAgreement::is_unopposed(const Batch& batch, const Checkpoint& checkpoint) const {
  std::size_t down = 0;
  for (const consensus::NodeId voter : voters_) {
    if (const auto report = batch.by_node.find(voter); report != batch.by_node.end()) {
      if (!is_same(report->second, checkpoint)) return false;
    } else if (!fenced_nodes_.contains(voter)) {
      if (!is_down_ || !is_down_(voter)) return false;
      ++down;
    }
  }
  return is_majority(voters_.size() - down);
}

AgreementVerdict CheckpointAgreement::evaluate(std::uint64_t number, Batch& batch, consensus::NodeId newest) {
  const auto own = batch.by_node.find(self_);
  if (own == batch.by_node.end()) return {};

  std::size_t highest = 0;
  const Checkpoint* majority = nullptr;
  for (const auto& [node, checkpoint] : batch.by_node) {
    const std::size_t count = count_equal(batch, checkpoint);
    highest = std::max(highest, count);
    if (is_majority(count) || (count != 0 && is_unopposed(batch, checkpoint))) majority = &checkpoint;
  }

  if (majority == nullptr) {
    // Count the voters that may still report a state hash. Exclude those that have stopped applying the log.
    const auto silent = static_cast<std::size_t>(std::ranges::count_if(voters_, [&](consensus::NodeId voter) {
      return !batch.by_node.contains(voter) && !differing_.contains(voter) && !log_only_nodes_.contains(voter);
    }));

    // Missing reports are no sign of a divergence, because halted and fenced members come back.
    const auto reports = std::ranges::count_if(batch.by_node, [&](const auto& known) { return is_voter(known.first); });
    const bool has_conflict = std::cmp_less(highest, reports);
    if (is_majority(highest + silent) || !has_conflict || batch.decided) return {};

    // A member that has diverged before loses a tie. Bringing it back too early must not end the service.
    const bool wins_tie = std::ranges::all_of(batch.by_node, [&](const auto& known) {
      return is_same(known.second, own->second) || unfenced_nodes_.contains(known.first);
    });
    if (wins_tie) return {};

    batch.decided = true;
    return {Agreement::undecided, number, 0};
  }

  if (!is_same(own->second, *majority)) {
    if (batch.decided) return {};
    batch.decided = true;
    return {Agreement::self_differs, number, 0, *majority};
  }

  LOCKSTEP_ASSERT(count_equal(batch, own->second) != 0, "a voter must have the hashes that count as agreed");
  update_diverged(number, batch, *majority);
  const bool was_decided = std::exchange(batch.decided, true);
  agreed_batch_ = std::max(agreed_batch_, number);

  if (!is_same(batch.by_node.at(newest), *majority)) return {Agreement::other_differs, number, newest};
  if (was_decided) return {};
  for (const auto& [node, checkpoint] : batch.by_node)
    if (!is_same(checkpoint, *majority)) return {Agreement::other_differs, number, node};
  return {Agreement::agreed, number, 0};
}

void CheckpointAgreement::update_diverged(std::uint64_t number, const Batch& batch, const Checkpoint& majority) {
  for (const auto& [node, checkpoint] : batch.by_node) {
    const auto known = differing_.find(node);
    if (known != differing_.end() && known->second > number) continue;
    if (known != differing_.end()) differing_.erase(known);
    if (!is_same(checkpoint, majority)) differing_.emplace(node, number);
  }
}

consensus::NodeId CheckpointAgreement::differing_peer(std::uint64_t number) const {
  const auto found = batches_.find(number);
  if (found == batches_.end()) return 0;

  const Batch& batch = found->second;
  const auto own = batch.by_node.find(self_);
  std::pair<std::size_t, consensus::NodeId> best;
  for (const auto& [node, checkpoint] : batch.by_node)
    if (own == batch.by_node.end() || !is_same(checkpoint, own->second))
      best = std::max(best, {count_equal(batch, checkpoint), node});
  return best.second;
}

std::string CheckpointAgreement::describe(std::uint64_t number) const {
  std::string text;
  const auto found = batches_.find(number);
  if (found == batches_.end()) return text;

  for (const auto& [node, checkpoint] : found->second.by_node)
    text += fmt::format("node {}{}: batch {}, seq {}, root {}, effects {}, chain {}\n", node,
                        node == self_ ? " (this one)" : "", checkpoint.batch, checkpoint.seq, checkpoint.root.hex(),
                        checkpoint.effects.hex(), checkpoint.chain.hex());
  return text;
}

}  // namespace lockstep::cluster
