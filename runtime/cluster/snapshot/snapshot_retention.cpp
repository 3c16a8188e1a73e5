// SPDX-License-Identifier: Apache-2.0
#include "runtime/cluster/snapshot/snapshot_retention.hpp"

#include <fmt/format.h>

#include <algorithm>
#include <utility>

#include "runtime/cluster/snapshot/snapshot_manifest.hpp"

namespace lockstep::cluster {

Result<int> SnapshotRetention::keep(std::uint64_t agreed, consensus::Update& update) {
  if (control_ == nullptr) return 0;
  writer_.share_disk(control_->reserved_bytes.load(std::memory_order_relaxed),
                     control_->verified_index.load(std::memory_order_relaxed));
  const std::uint64_t published = control_->published.read();
  if (published == control_->stored.read()) return force_snapshot();
  if (storing_) {
    const HardState& state = writer_.hard_state();
    if (state.snapshot_index != published || state.previous_snapshot_index != control_->mark.previous_index) return 0;
    LOCKSTEP_TRY(finish(update));
    return 1;
  }
  const consensus::Engine& engine = context_.engine;
  if (engine.status().applied_index < published || agreed < published) return 0;
  // The engine of a standalone node does not keep its entries until the next snapshot.
  auto mark = context_.is_standalone ? consensus::SnapshotMark{published, engine.status().term, 1, engine.membership()}
                                     : engine.mark(published);
  if (!mark) return 0;  // The snapshot's last entry is not yet durable or applied; retry later.
  SnapshotMark named = control_->mark;
  named.term = mark->term;
  const consensus::SnapshotMark& oldest = newest_ && named.previous_index != named.index ? newest_->mark : *mark;
  if (oldest.index == named.previous_index && !context_.is_standalone) {
    named.base = base_of(oldest);
    if (named.base.members.size() > log_base_members_bytes)
      return fail(ErrorCode::full, fmt::format("batch {}: the membership exceeds the {} bytes available in the hard "
                                               "state; use fewer members or shorter addresses",
                                               named.base.index, log_base_members_bytes));
  }
  writer_.store_snapshots(named);
  storing_ = std::move(*mark);
  return 1;
}

Result<void> SnapshotRetention::finish(consensus::Update& update) {
  const SnapshotMark& named = control_->mark;
  const SnapshotManifest manifest{named.index, control_->file_bytes, named.digest, named.chain, control_->root};
  // Tell Raft to keep the log entries back to and including the last entry of the previous snapshot. A peer that has
  // only reached that snapshot can then catch up from the log.
  const consensus::Index trailing = std::min(named.index - named.previous_index + 1, trailing_limit);
  consensus::Snapshot snapshot{*std::exchange(storing_, std::nullopt), encode(manifest)};
  LOCKSTEP_TRY(context_.engine.snapshot_taken(context_.state.now_ms(), snapshot, trailing, update));
  if (control_->keep_from_index != 0) writer_.prune(control_->keep_from_index);
  newest_ = std::move(snapshot);
  control_->stored.publish(named.index);
  return {};
}

/// Lets a sole voter take a snapshot although its disk is full. The checkpoint record cannot be written, so the
/// snapshot is taken at the last durable batch. With other voters, no majority could confirm the state at that batch.
int SnapshotRetention::force_snapshot() {
  BatchPool& pool = context_.pool;
  const std::uint64_t last = writer_.appended_index();
  const bool is_stalled = writer_.out_of_space() && !writer_.can_append() && last != 0 &&
                          writer_.durable_index() == last && pool.executed_by_all() == last && context_.is_sole_voter();
  const bool would_free_space =
      is_stalled && control_->stored.read() != last && writer_.hard_state().previous_snapshot_index != last;
  if (would_free_space != control_->journal_stalled.load(std::memory_order_relaxed))
    control_->journal_stalled.store(would_free_space, std::memory_order_relaxed);
  if (!is_stalled) return 0;
  // The sequencer may already have attached the request to a batch that cannot be written. The exchange pairs with the
  // release store in SnapshotAgent::begin().
  bool wanted = control_->wanted.exchange(false, std::memory_order_acquire);
  for (std::uint64_t index = last + 1; index <= pool.sealed(); ++index)
    wanted |= std::exchange(pool.snapshot_wanted(index), false);
  if (wanted) control_->forced.fetch_add(1, std::memory_order_release);
  return wanted ? 1 : 0;
}

}  // namespace lockstep::cluster
