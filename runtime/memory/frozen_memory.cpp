// SPDX-License-Identifier: Apache-2.0
#include "runtime/memory/frozen_memory.hpp"

#include <algorithm>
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
  const auto changed = changed_.find(arena_rank);
  return changed == changed_.end() ? image_at(memory) : std::span(memory, changed->second.image_bytes);
}

FrozenMemory::SavedLine* FrozenMemory::lines_of_next_page() const {
  const auto changed = changed_.find(rank());
  return changed == changed_.end() ? nullptr : changed->second.pages[next_.second].lines;
}

std::span<const std::byte> FrozenMemory::peek() const {
  const std::span<const std::byte> current = image_page(image_of(rank()), next_.second);
  const SavedLine* line = lines_of_next_page();
  if (line == nullptr) return current;
  std::memcpy(pool_.page.data(), current.data(), current.size());
  for (; line != nullptr; line = line->next)
    std::memcpy(&pool_.page[line->number * line_bytes], line->bytes.data(), line_bytes);
  return {pool_.page.data(), current.size()};
}

void FrozenMemory::pop() {
  image_bytes_ = image_of(rank()).size();
  for (SavedLine* line = lines_of_next_page(); line != nullptr;) {
    pool_.memory.deallocate(std::exchange(line, line->next), sizeof(SavedLine));
    pool_.used_bytes -= sizeof(SavedLine);
  }
  if (++next_.second < page_count(image_bytes_)) return;
  pool_.used_bytes -= changed_.erase(rank()) * arena_overhead_bytes;
  removed_.erase(rank());
  index_by_rank_.erase(rank());
  next_ = {rank() + 1, 0};
}

void FrozenMemory::before_change(std::uint32_t index, std::uint64_t begin, std::uint64_t end) {
  const std::uint32_t arena_rank = unread_rank(index);
  if (arena_rank == no_rank) return;
  const std::span<const std::byte> image = image_of(arena_rank);
  if (arena_rank == rank()) begin = std::max(begin, next_.second * page_bytes);
  end = std::min<std::uint64_t>(end, image.size());
  if (begin >= end) return;
  ChangedArena& changed = changed_[arena_rank];
  if (changed.image_bytes == 0) {
    changed.image_bytes = image.size();
    changed.pages.reserve(page_count(image.size()));
    pool_.used_bytes += arena_overhead_bytes;
  }
  for (std::uint64_t at = begin - begin % line_bytes; at < end; at += line_bytes)
    save_line(changed.pages[at / page_bytes], at % page_bytes / line_bytes, image.subspan(at));
}

/// Saves a line unless it has been saved before. `rest` is the arena from that line on.
void FrozenMemory::save_line(ChangedPage& page, std::uint64_t number, std::span<const std::byte> rest) {
  const std::uint64_t bit = std::uint64_t{1} << number;
  if ((page.numbers & bit) != 0) return;
  page.lines = ::new (pool_.memory.allocate(sizeof(SavedLine))) SavedLine{page.lines, number, {}};
  std::memcpy(page.lines->bytes.data(), rest.data(), std::min(line_bytes, rest.size()));
  page.numbers |= bit;
  pool_.used_bytes += sizeof(SavedLine);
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
