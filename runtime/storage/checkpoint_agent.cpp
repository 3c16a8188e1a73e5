// SPDX-License-Identifier: Apache-2.0
#include "runtime/storage/checkpoint_agent.hpp"

#include <algorithm>

#include "base/log.hpp"

namespace lockstep {

HashEntry hash_entry(const Checkpoint& checkpoint, HashKind kind, bool durable) {
  HashEntry entry;
  entry.kind = kind;
  entry.flags = durable ? hash_entry_durable : 0;
  entry.index = checkpoint.batch;
  entry.last_seq = checkpoint.seq;
  entry.time_ns = checkpoint.time_ns;
  entry.state_root = checkpoint.root;
  entry.effects = checkpoint.effects;
  entry.chain = checkpoint.chain;
  return entry;
}

Checkpoint checkpoint_of(const HashEntry& entry) {
  return {entry.index, entry.last_seq, entry.time_ns, entry.state_root, entry.effects, entry.chain};
}

Checkpoint checkpoint_of(const SnapshotHeader& header) {
  return {header.index, header.seq, header.time_ns, header.root, header.effects, header.chain};
}

int CheckpointAgent::do_work(const Now&) {
  return collector_.may_have_checkpoint() ? take_checkpoints() : 0;
}

[[gnu::noinline]] int CheckpointAgent::take_checkpoints() {
  int taken = 0;
  while (const auto checkpoint = collector_.poll()) {
    ++taken;
    const bool was_served = is_served(checkpoint->batch);
    remember(*checkpoint);
    append(*checkpoint, was_served);
    // Call the listener last. If it detects divergence, it saves diagnostics that include the hash log.
    if (listener_) listener_(*checkpoint, was_served);
  }
  return taken;
}

bool CheckpointAgent::is_served(std::uint64_t batch) const {
  if (served_ == nullptr) return false;
  const std::lock_guard lock(mutex_);
  const std::uint64_t previous = recent_.empty() ? 0 : recent_.back().batch;
  return std::max(previous, served_->after) < std::min(batch, served_->last);
}

void CheckpointAgent::append(const Checkpoint& checkpoint, bool was_served) {
  const bool is_durable = durable_ != nullptr && checkpoint.batch <= durable_->read();
  std::unique_lock lock(mutex_);
  unsaved_.push_back(hash_entry(checkpoint, HashKind::checkpoint, is_durable));
  if (was_served) unsaved_.back().flags |= hash_entry_served;
  lock.unlock();
  if (!defers_writes_) save();
}

void CheckpointAgent::save(OnFullDisk on_full_disk) {
  const std::lock_guard log_lock(log_mutex_);
  std::unique_lock lock(mutex_);
  const std::vector<HashEntry> entries = unsaved_;
  unsaved_.clear();
  lock.unlock();

  for (auto entry = entries.begin(); entry != entries.end(); ++entry) {
    if (log_failed()) return;
    const auto written = log_.append(*entry);
    if (written) continue;

    if (written.error().code == ErrorCode::full && on_full_disk == OnFullDisk::keep_pending) {
      lock.lock();
      unsaved_.insert(unsaved_.begin(), entry, entries.end());
      return;
    }

    // The hash log can be rebuilt from the journal, so the node keeps running. Appends do not resume, because a gap
    // would look like a checkpoint that was never taken.
    log_failed_.store(true, std::memory_order_relaxed);
    log(LogLevel::error, "node",
        "cannot write the hash log; it is disabled until a restart rebuilds the missing entries: {}",
        written.error().message);
  }
}

void CheckpointAgent::remember(const Checkpoint& checkpoint) {
  const std::lock_guard lock(mutex_);
  recent_.push_back(checkpoint);
  if (recent_.size() > kept) recent_.pop_front();
}

std::optional<Checkpoint> CheckpointAgent::find(std::uint64_t batch) const {
  const std::lock_guard lock(mutex_);
  const auto found = std::ranges::lower_bound(recent_, batch, {}, &Checkpoint::batch);
  if (found == recent_.end() || found->batch != batch) return std::nullopt;
  return *found;
}

std::vector<Checkpoint> CheckpointAgent::recent() const {
  const std::lock_guard lock(mutex_);
  return {recent_.begin(), recent_.end()};
}

}  // namespace lockstep
