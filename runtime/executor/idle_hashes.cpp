// SPDX-License-Identifier: Apache-2.0
#include "runtime/executor/idle_hashes.hpp"

#include <algorithm>
#include <atomic>
#include <cstring>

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
  return file;
}

void IdleHashes::record(std::uint32_t shard, std::uint64_t batch, const ShardDigests& digests) {
  // The fences keep the stores in order, so that a kill cannot leave the hash of one batch with the index of another.
  Entry& entry = entries_[shard];
  const std::uint64_t hash = xxh3_64(object_bytes(digests));
  entry.batch = 0;
  std::atomic_signal_fence(std::memory_order_seq_cst);
  entry.hash = hash;
  std::atomic_signal_fence(std::memory_order_seq_cst);
  entry.batch = batch;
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
