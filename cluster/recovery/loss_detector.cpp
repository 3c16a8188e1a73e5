// SPDX-License-Identifier: Apache-2.0
#include "cluster/recovery/loss_detector.hpp"

#include <algorithm>

#include "base/log.hpp"

namespace lockstep::cluster {

/// No leader has term 1, so a log that ends in it is the initial one. That of a restored cluster follows a snapshot.
consensus::Index LossDetector::founding_index_of(const consensus::StoredState& stored) {
  const bool is_initial = !stored.entries.empty() && stored.entries.back().term == 1;
  return is_initial ? stored.first_index + stored.entries.size() - 1 : 1;
}

void LossDetector::merge(consensus::NodeId peer, const AcknowledgedIndexes& reported) {
  reporters_.insert(peer);
  std::ranges::transform(acknowledged_, reported, acknowledged_.begin(), std::ranges::max);
  if (!context_.state.is_working()) return;
  update();
  store();
}

void LossDetector::on_connected() {
  wants_batch_ = true;
  next_store_ms_ = connected_ms_ = context_.state.now_ms();
}

void LossDetector::update() {
  const consensus::Status& status = context_.engine.status();
  const consensus::Membership& members = context_.engine.membership();
  if (status.installing) return;
  AcknowledgedIndexes next = {};  // Omits former members, whose IDs may be reused.
  next[context_.self] = acknowledged_[context_.self];
  for (const consensus::Member& member : members) {
    if (member.id >= next.size()) continue;
    next[member.id] = std::max(acknowledged_[member.id], std::min(synced_index_of(member.id), status.commit_index));
  }
  // If this is the only member, forget which batches it has acknowledged, so that it never reports them as lost. An
  // operator who runs `recover force-reconfigure` accepts the remaining log even if batches are missing.
  if (members.size() == 1 && members[0].id == context_.self) next[context_.self] = 0;
  acknowledged_ = next;
  check_own_log();
  log_awaited_member();
}

/// With Durability::write, an acknowledgement proves no sync, so each member reports only about itself.
consensus::Index LossDetector::synced_index_of(consensus::NodeId node) const {
  const bool is_synced_later = context_.writer.durability() == Durability::write;
  const consensus::Index stored = context_.engine.status().durable_index;
  if (node == context_.self) return is_synced_later ? std::min(stored, context_.writer.durable_index()) : stored;
  return is_synced_later ? 0 : context_.engine.progress(node).value_or(consensus::PeerProgress{}).match_index;
}

void LossDetector::report_possible_loss() {
  const consensus::Index index = context_.engine.status().resumed_after_index;
  if (reported_resumption_ == index) return;
  reported_resumption_ = index;
  resumed_after_index_ = index;
  context_.writer.maintenance().request_resumption(index);
  log(LogLevel::error, "cluster",
      "the cluster has resumed after batch {} from the longest surviving log, because a majority of the members lost "
      "their unsynced writes; writes that were acknowledged after that batch are lost, if there were any",
      index);
}

void LossDetector::log_own_loss() const {
  log(LogLevel::error, "cluster",
      "the node has resumed after batch {}, and may have lost its unsynced writes; writes that were acknowledged after "
      "that batch are lost, if there were any",
      resumed_after_index_);
}

void LossDetector::note_lost_batch(consensus::NodeId peer, consensus::Index index) {
  if (resumed_after_index_ == 0) resumed_after_index_ = index - 1;
  context_.writer.maintenance().request_resumption(resumed_after_index_);
  log(LogLevel::error, "cluster",
      "node {} has committed batch {}, which the cluster has lost; keep that node's directory, and see \"Lost data "
      "directory\" in the operations guide",
      peer, index);
}

bool LossDetector::reveals_loss(const consensus::AppendRequest& request) {
  const consensus::Status& status = context_.engine.status();
  if (request.term < status.term) return false;
  const consensus::Index first = request.previous_index;
  const consensus::Index last = std::min(status.commit_index, first + request.entries.size());
  for (consensus::Index index = first; index <= last; ++index) {
    const consensus::Term term = index == first ? request.previous_term : request.entries[index - first - 1].term;
    const consensus::Entry* const own = context_.engine.entry(index);
    if (own == nullptr || own->term == term) continue;
    context_.fail_after_loss(index, status.commit_index);
    return true;
  }
  return false;
}

bool LossDetector::may_be_erased() const {
  return context_.engine.status().last_index == founding_index_ &&
         (awaited_member() != 0 || std::ranges::max(acknowledged_) > founding_index_);
}

/// Returns a member whose report of acknowledged log indexes is still missing, or 0. A new cluster delays its first
/// election until all members have reported, because the reports reveal an old cluster in which some disks were
/// erased. A term above 1 means that the first election has already begun.
consensus::NodeId LossDetector::awaited_member() const {
  if (context_.engine.status().term > 1) return 0;
  for (const consensus::Member& member : context_.engine.membership())
    if (member.id != context_.self && !reporters_.contains(member.id)) return member.id;
  return 0;
}

void LossDetector::log_awaited_member() {
  const std::uint64_t now_ms = context_.state.now_ms();
  if (next_warning_ms_ == 0) next_warning_ms_ = now_ms + 2000;
  if (now_ms < next_warning_ms_ || awaited_member() == 0) return;
  next_warning_ms_ = now_ms + 30'000;
  log(LogLevel::warning, "cluster",
      "a new cluster needs all initial members for its first election; start node {} or check its address",
      awaited_member());
}

/// Returns true if this member is new or has a corrupt tail, and that explains all the batches that it lacks. A power
/// loss explains none of them, because the recorded indexes count only synced batches.
bool LossDetector::is_loss_explained() const {
  const HardState& stored = context_.writer.hard_state();
  if (!context_.engine.status().recovering || stored.recovery_state == RecoveryState::lost_unsynced) return false;
  return stored.recovery_state != RecoveryState::recovering ||
         stored.recovery_target_index >= acknowledged_[context_.self];
}

void LossDetector::check_own_log() {
  const consensus::Status& status = context_.engine.status();
  if (has_lost_batches_) {
    if (status.recovering) return;
    has_lost_batches_ = false;
    log(LogLevel::info, "cluster", "this member has recovered its lost batches and can vote again");
  }
  if (status.last_index >= acknowledged_[context_.self] || is_loss_explained()) return;
  const std::string loss = fmt::format(
      "this member has lost acknowledged batches: it had stored batch {}, but its log ends at batch {}; check whether "
      "its data directory was erased or restored from a copy",
      acknowledged_[context_.self], status.last_index);
  if (status.role == consensus::Role::leader) return context_.state.fail_with({ErrorCode::corrupt, loss});
  log(LogLevel::error, "cluster", "{}; it does not vote until it has caught up with a leader", loss);
  has_lost_batches_ = true;
  // The other voters may have lost power too. They can then elect a leader only together with this member.
  const bool needs_unanimity =
      status.recovering && context_.writer.hard_state().recovery_state == RecoveryState::lost_unsynced;
  if (!needs_unanimity) context_.engine.start_recovery();
}

/// Saves the last index that each member has acknowledged, so that a member that later loses data can be detected.
/// Normally writes every 10 s, and more often just after a peer connects. Writes at once if a peer has no saved index
/// yet, if this member has lost batches, or if a peer has disconnected (it may return with older data).
void LossDetector::store() {
  const auto interval_ms = std::min<std::uint64_t>(context_.state.now_ms() - connected_ms_, 10'000);
  const AcknowledgedIndexes& stored = context_.writer.hard_state().acknowledged;
  bool is_urgent = has_lost_batches_ && stored[context_.self] <= context_.engine.status().last_index && lacks_batches();
  for (consensus::NodeId node = 1; node < stored.size(); ++node) {
    if (node == context_.self || stored[node] == acknowledged_[node]) continue;
    // An index within the initial log is useless for detecting data loss, because a member with an erased directory
    // recreates that log itself. Replace such an index at once.
    is_urgent = is_urgent || stored[node] <= founding_index_ || !context_.peers.is_connected(node) ||
                context_.state.now_ms() >= next_store_ms_;
  }
  if (is_urgent) next_store_ms_ = context_.state.now_ms() + interval_ms;
  context_.writer.maintenance().request_acknowledged(acknowledged_, is_urgent);
}

}  // namespace lockstep::cluster
