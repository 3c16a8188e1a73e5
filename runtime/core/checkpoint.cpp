// SPDX-License-Identifier: Apache-2.0
#include "runtime/core/checkpoint.hpp"

#include <algorithm>
#include "base/state_digest.hpp"

namespace lockstep {

std::vector<std::byte> saving_checkpoint(std::span<const std::uint32_t> rehashed_types) {
  std::vector<std::byte> payload(1 + rehashed_types.size_bytes(), std::byte{1});
  std::ranges::copy(std::as_bytes(rehashed_types), payload.begin() + 1);
  return payload;
}

std::vector<std::uint32_t> rehashed_types(std::span<const std::byte> payload) {
  if (payload.empty()) return {};

  std::vector<std::uint32_t> types((payload.size() - 1) / sizeof(std::uint32_t));
  const std::span<std::byte> bytes = std::as_writable_bytes(std::span(types));
  std::ranges::copy(payload.subspan(1, bytes.size()), bytes.begin());
  return types;
}

Checkpoint combine(const BatchHeader& batch, const Digest& genesis, std::span<const ShardDigests> shards) {
  std::vector<Digest> states;
  std::vector<Digest> effects;
  for (const ShardDigests& shard : shards) {
    states.push_back(shard.state);
    effects.push_back(shard.effects);
  }
  return {.batch = batch.index,
          .seq = batch.first_seq - 1 + batch.record_count,
          .time_ns = batch.last_time_ns,
          .root = state_root(genesis, states),
          .effects = effects_root(effects),
          .chain = batch.chain};
}

CheckpointCollector::CheckpointCollector(std::uint32_t shards, std::uint32_t executors, const Digest& genesis)
    : genesis_(genesis), slots_(slot_count), filled_(executors) {
  for (Entry& entry : slots_) entry.shards.resize(shards);
}

std::optional<CheckpointCollector::Slot> CheckpointCollector::open(std::uint32_t index) {
  const std::uint64_t number = filled_[index].read();
  if (number - taken_.read() == slot_count) return std::nullopt;
  Entry& entry = slots_[number % slot_count];
  return Slot{&entry.batch, entry.shards};
}

void CheckpointCollector::publish(std::uint32_t index) {
  filled_[index].publish(filled_[index].read() + 1);
}

std::optional<Checkpoint> CheckpointCollector::poll() {
  const std::uint64_t number = taken_.read();
  for (const SharedCursor& filled : filled_) {
    if (filled.read() == number) return std::nullopt;
  }
  const Entry& entry = slots_[number % slot_count];
  const Checkpoint checkpoint = combine(entry.batch, genesis_, entry.shards);
  taken_.publish(number + 1);
  return checkpoint;
}

}  // namespace lockstep
