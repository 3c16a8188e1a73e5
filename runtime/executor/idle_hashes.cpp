// SPDX-License-Identifier: Apache-2.0
#include "runtime/executor/idle_hashes.hpp"

#include <algorithm>
#include <atomic>
#include <cstring>
#include <utility>

#include "journal/format/format.hpp"

namespace lockstep {

Result<IdleHashes> IdleHashes::open(Disk& disk, const std::string& directory, std::uint32_t shards) {
  constexpr std::uint64_t version = 1;
  constexpr std::uint64_t header[] = {magic("LKSTIDLE"), version};
  IdleHashes file;
  file.memory_ = LOCKSTEP_TRY(disk.map_shared(directory + "/idlehashes", sizeof header + shards * sizeof(Entry)));
  file.entries_ = {reinterpret_cast<Entry*>(file.memory_.get() + sizeof header), shards};
  if (std::memcmp(file.memory_.get(), header, sizeof header) != 0) {
    std::ranges::fill(file.entries_, Entry{});
    std::memcpy(file.memory_.get(), header, sizeof header);
  }
  file.unsaved_ = std::make_unique<Unsaved>();
  file.unsaved_->entries.assign(file.entries_.begin(), file.entries_.end());
  return file;
}

void IdleHashes::record(std::uint32_t shard, std::uint64_t batch, const ShardDigests& digests) {
  const std::lock_guard lock(unsaved_->mutex);
  unsaved_->entries[shard] = {batch, xxh3_64(object_bytes(digests))};
  unsaved_->has_changed = true;
}

void IdleHashes::save() {
  std::unique_lock lock(unsaved_->mutex);
  if (!std::exchange(unsaved_->has_changed, false)) return;
  const std::vector<Entry> newest = unsaved_->entries;
  lock.unlock();
  for (std::size_t shard = 0; shard < newest.size(); ++shard) {
    // The process may be killed between these stores. Invalidate the entry first and set its batch index last, so that
    // the file never pairs one batch's hash with another batch's index. The fences keep the stores in this order.
    Entry& entry = entries_[shard];
    entry.batch = 0;
    std::atomic_signal_fence(std::memory_order_seq_cst);
    entry.hash = newest[shard].hash;
    std::atomic_signal_fence(std::memory_order_seq_cst);
    entry.batch = newest[shard].batch;
  }
}

std::set<std::uint64_t> IdleHashes::batches() const {
  std::set<std::uint64_t> all;
  for (const Entry& entry : entries_) all.insert(entry.batch);
  return all;
}

std::optional<std::uint32_t> IdleHashes::find_difference(std::uint64_t batch,
                                                         std::span<const ShardDigests> shards) const {
  for (std::uint32_t shard = 0; shard < entries_.size(); ++shard) {
    if (entries_[shard].batch == batch && entries_[shard].hash != xxh3_64(object_bytes(shards[shard]))) return shard;
  }
  return std::nullopt;
}

}  // namespace lockstep
