// SPDX-License-Identifier: Apache-2.0
#include "runtime/cluster/snapshot/snapshot_retention.hpp"

#include <fmt/format.h>

#include <algorithm>
#include <utility>

#include "runtime/cluster/snapshot/snapshot_manifest.hpp"

namespace lockstep::cluster {

SnapshotRetention::SnapshotRetention(SnapshotControl* control, JournalWriter& writer,
                                     const std::optional<consensus::Snapshot>& newest)
    : control_(control), writer_(writer), newest_(newest) {}

Result<int> SnapshotRetention::keep(consensus::Engine& engine, std::uint64_t agreed, std::uint64_t now_ms,
                                    consensus::Update& update) {
  if (control_ == nullptr) return 0;
  writer_.share_disk(control_->reserved_bytes.load(std::memory_order_relaxed),
                     control_->verified_index.load(std::memory_order_relaxed));
  const std::uint64_t published = control_->published.read();
  if (published == control_->stored.read()) return 0;
  if (storing_) {
    if (writer_.hard_state().snapshot_index != published) return 0;
    LOCKSTEP_TRY(finish(engine, now_ms, update));
    return 1;
  }
  if (agreed < published) return 0;
  auto mark = engine.mark(published);
  if (!mark) return 0;  // The snapshot's last entry is not yet durable or applied; retry later.
  SnapshotMark named = control_->mark;
  named.term = mark->term;
  const consensus::SnapshotMark& oldest = newest_ && named.previous_index != named.index ? newest_->mark : *mark;
  if (oldest.index == named.previous_index) {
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

Result<void> SnapshotRetention::finish(consensus::Engine& engine, std::uint64_t now_ms, consensus::Update& update) {
  const SnapshotMark& named = control_->mark;
  const SnapshotManifest manifest{named.index, control_->file_bytes, named.digest, named.chain, control_->root};
  // Tell Raft to keep the log entries back to and including the last entry of the previous snapshot. A peer that has
  // only reached that snapshot can then catch up from the log.
  const consensus::Index trailing = std::min(named.index - named.previous_index + 1, trailing_limit);
  consensus::Snapshot snapshot{*std::exchange(storing_, std::nullopt), encode(manifest)};
  LOCKSTEP_TRY(engine.snapshot_taken(now_ms, snapshot, trailing, update));
  if (control_->keep_from_index != 0) writer_.prune(control_->keep_from_index);
  newest_ = std::move(snapshot);
  control_->stored.publish(named.index);
  return {};
}

}  // namespace lockstep::cluster
