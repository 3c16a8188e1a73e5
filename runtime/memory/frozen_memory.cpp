// SPDX-License-Identifier: Apache-2.0
#include "runtime/memory/frozen_memory.hpp"

#include <cstring>

namespace lockstep {

FrozenMemory::FrozenMemory(ShardMemory& memory, CopyPool& pool)
    : memory_(memory), pool_(pool), arena_count_(memory.arena_count()) {
  memory.observe(this);
}

/// Returns the number that arena `index` had when the snapshot began, or no_rank if the arena is newer or already read.
std::uint32_t FrozenMemory::unread_rank(std::uint32_t index) const {
  const auto renumbered = rank_by_index_.find(index);
  const std::uint32_t found = renumbered == rank_by_index_.end() ? index : renumbered->second;
  return found >= rank() && found < arena_count_ ? found : no_rank;
}

const std::byte* FrozenMemory::memory_of(std::uint32_t arena_rank) const {
  if (const auto removed = removed_.find(arena_rank); removed != removed_.end()) return removed->second.data();
  const auto renumbered = index_by_rank_.find(arena_rank);
  return memory_.image(renumbered == index_by_rank_.end() ? arena_rank : renumbered->second).data();
}

/// Returns the current bytes of an arena, limited to the size that it had when the snapshot began.
std::span<const std::byte> FrozenMemory::image_of(std::uint32_t arena_rank) const {
  const std::byte* const memory = memory_of(arena_rank);
  if (PageId{arena_rank, 0} < next_) return {memory, image_bytes_};
  const auto copy = copies_.find({arena_rank, 0});
  ArenaHeader header;
  std::memcpy(&header, copy == copies_.end() ? memory : copy->second.data(), sizeof header);
  return {memory, header.high_water_bytes};
}

std::span<const std::byte> FrozenMemory::peek() const {
  const auto copy = copies_.find(next_);
  return copy == copies_.end() ? image_page(image_of(rank()), next_.second) : std::span(copy->second);
}

void FrozenMemory::pop() {
  image_bytes_ = image_of(rank()).size();
  if (const auto copy = copies_.find(next_); copy != copies_.end()) {
    pool_.used_bytes -= copy->second.size() + copy_overhead_bytes;
    copies_.erase(copy);
  }
  if (++next_.second < page_count(image_bytes_)) return;
  removed_.erase(rank());
  index_by_rank_.erase(rank());
  next_ = {rank() + 1, 0};
}

void FrozenMemory::before_change(std::uint32_t index, std::uint64_t page) {
  const PageId id{unread_rank(index), page};
  if (id.first == no_rank || id < next_ || copies_.contains(id)) return;
  const std::span<const std::byte> image = image_of(id.first);
  if (page >= page_count(image.size())) return;
  const std::span<const std::byte> bytes = image_page(image, page);
  pool_.used_bytes += bytes.size() + copy_overhead_bytes;
  std::memcpy(copies_.try_emplace(id, bytes.size()).first->second.data(), bytes.data(), bytes.size());
}

void FrozenMemory::on_remove(std::uint32_t index, std::uint32_t last, GrowingBuffer buffer) {
  if (const std::uint32_t removed = unread_rank(index); removed != no_rank) {
    removed_[removed] = std::move(buffer);
    rank_by_index_[index] = no_rank;
  }
  if (const std::uint32_t moved = unread_rank(last); moved != no_rank) {
    rank_by_index_[last] = no_rank;
    rank_by_index_[index] = moved;
    index_by_rank_[moved] = index;
  }
}

}  // namespace lockstep
