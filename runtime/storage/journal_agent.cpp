// SPDX-License-Identifier: Apache-2.0
#include "runtime/storage/journal_agent.hpp"

#include <utility>

#include "base/log.hpp"

namespace lockstep {

int JournalAgent::do_work(const Now& now) {
  if (failed_.load(std::memory_order_relaxed)) return 0;
  if (snapshots_ != nullptr)
    writer_.share_disk(snapshots_->reserved_bytes.load(std::memory_order_relaxed),
                       snapshots_->verified_index.load(std::memory_order_relaxed));
  int done = writer_.poll(now.steady_ns);
  watch_space();
  const std::uint64_t sealed = pool_.sealed();
  while (!writer_.failure() && appended_ < sealed && writer_.can_append()) {
    writer_.append(pool_.view(++appended_));
    ++done;
  }
  if (writer_.failure()) {
    failed_.store(true, std::memory_order_release);
    return done + 1;
  }
  done += publish();
  return done + store_snapshots() + force_snapshot();
}

/// Lets a requested snapshot start even though the disk is full. A snapshot normally waits for the next checkpoint, but
/// the batches up to that checkpoint cannot be written. The snapshot is then taken at the last durable batch instead.
int JournalAgent::force_snapshot() {
  if (snapshots_ == nullptr) return 0;
  const bool stalled = lacks_space() && !writer_.can_append() && appended_ != 0 &&
                       writer_.durable_index() == appended_ && pool_.executed_by_all() == appended_;
  const bool would_free_space =
      stalled && stored_ != appended_ && writer_.hard_state().previous_snapshot_index != appended_;
  if (would_free_space != snapshots_->journal_stalled.load(std::memory_order_relaxed))
    snapshots_->journal_stalled.store(would_free_space, std::memory_order_relaxed);
  if (!stalled) return 0;
  // Turn a pending snapshot request into a forced snapshot. The sequencer may already have attached the request to a
  // batch that cannot be written, so also look in those batches. The exchange pairs with the release store in
  // SnapshotAgent::begin().
  bool wanted = snapshots_->wanted.exchange(false, std::memory_order_acquire);
  for (std::uint64_t index = appended_ + 1; index <= pool_.sealed(); ++index)
    wanted |= std::exchange(pool_.snapshot_wanted(index), false);
  if (wanted) snapshots_->forced.fetch_add(1, std::memory_order_release);
  return wanted ? 1 : 0;
}

/// Records a newly completed snapshot in the hard state, then prunes the journal.
int JournalAgent::store_snapshots() {
  if (snapshots_ == nullptr) return 0;
  const std::uint64_t published = snapshots_->published.read();
  if (published == stored_) {
    if (published == 0 || snapshots_->stored.read() == published) return 0;
    const HardState& state = writer_.hard_state();
    if (state.snapshot_index != published || state.previous_snapshot_index != snapshots_->mark.previous_index) return 0;
    if (snapshots_->keep_from_index != 0) writer_.prune(snapshots_->keep_from_index);
    snapshots_->stored.publish(published);
    return 1;
  }
  writer_.store_snapshots(snapshots_->mark);
  stored_ = published;
  return 1;
}

void JournalAgent::watch_space() {
  const bool lacks = writer_.out_of_space().has_value();
  if (lacks == lacks_space()) return;
  lacks_space_.store(lacks, std::memory_order_relaxed);
  if (lacks)
    log(LogLevel::error, "journal",
        "{}; the journal stops once the preallocated segments are full; free disk space or enlarge the disk",
        writer_.out_of_space()->message);
  else
    log(LogLevel::info, "journal", "disk space is available again");
}

int JournalAgent::publish() {
  std::uint64_t committed = appended_;
  if (durability_ == Durability::fsync) committed = writer_.durable_index();
  if (durability_ == Durability::write) committed = writer_.written_index();
  int moved = 0;
  if (pool_.committed().read() < committed) {
    pool_.committed().publish(committed);
    ++moved;
  }
  if (pool_.written().read() < writer_.durable_index()) {  // The writer needs a batch's buffer until it is synced.
    pool_.written().publish(writer_.durable_index());
    ++moved;
  }
  return moved;
}

}  // namespace lockstep
