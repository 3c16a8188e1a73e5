// SPDX-License-Identifier: Apache-2.0
#include "runtime/memory/frozen_memory.hpp"

#include <algorithm>
#include <cstring>
#include <memory>

#include "lockstep/detail/prefetch_line.hpp"

namespace lockstep {

FrozenMemory::FrozenMemory(ShardMemory& memory, CopyPool& pool)
    : memory_(memory), pool_(pool), arena_count_(memory.arena_count()) {
  memory.observe(this);
}

FrozenMemory::~FrozenMemory() {
  memory_.observe(nullptr);
  for (std::uint32_t unread = rank(); unread != arena_count_; ++unread) remove_changed(unread);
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

/// Returns the copy of a small arena. Otherwise returns its current bytes, limited to the size that it had when the
/// snapshot began.
std::span<const std::byte> FrozenMemory::image_of(std::uint32_t arena_rank) const {
  if (ChangedArena* const arena = changed(arena_rank))
    return {arena->is_whole() ? arena->whole() : memory_of(arena_rank), arena->image_bytes};
  const std::byte* const memory = memory_of(arena_rank);
  return PageId{arena_rank, 0} < next_ ? std::span(memory, image_bytes_) : image_at(memory);
}

FrozenMemory::SavedLine* FrozenMemory::lines_of_next_page() const {
  const ChangedArena* const arena = changed(rank());
  return arena == nullptr || arena->is_whole() ? nullptr : arena->pages[next_.second].lines;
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
  remove_changed(rank());
  if (!removed_.empty()) removed_.erase(rank());
  if (!index_by_rank_.empty()) index_by_rank_.erase(rank());
  next_ = {rank() + 1, 0};
  constexpr std::uint32_t lookahead = 4;
  if (arena_count_ - rank() > lookahead) prefetch(rank() + lookahead);
}

/// Starts to load the beginning of an arena, because consecutive arenas are far apart on the heap.
void FrozenMemory::prefetch(std::uint32_t arena_rank) const {
  const ChangedArena* const arena = changed(arena_rank);
  const std::byte* const first = arena != nullptr ? reinterpret_cast<const std::byte*>(arena) : memory_of(arena_rank);
  for (std::size_t at = 0; at < 256; at += 64) prefetch_line(first + at);
}

FrozenMemory::ChangedArena& FrozenMemory::add_changed(std::uint32_t arena_rank, std::span<const std::byte> image) {
  const std::size_t bytes = ChangedArena::size_for(image.size());
  ChangedArena& added = *::new (pool_.memory.allocate(bytes)) ChangedArena{image.size()};
  pool_.used_bytes += bytes;
  if (added.is_whole()) {
    std::memcpy(added.whole(), image.data(), image.size());
  } else {
    added.pages.reserve(page_count(image.size()));
  }
  changed_.reserve(arena_count_);
  changed_[arena_rank] = &added;
  return added;
}

void FrozenMemory::remove_changed(std::uint32_t arena_rank) {
  ChangedArena* const arena = changed(arena_rank);
  if (arena == nullptr) return;
  const std::size_t bytes = ChangedArena::size_for(arena->image_bytes);
  changed_[arena_rank] = nullptr;
  std::destroy_at(arena);
  pool_.memory.deallocate(arena, bytes);
  pool_.used_bytes -= bytes;
}

void FrozenMemory::before_change(std::uint32_t index, std::uint64_t begin, std::uint64_t end) {
  const std::uint32_t arena_rank = unread_rank(index);
  if (arena_rank == no_rank) return;
  const std::span<const std::byte> image = image_of(arena_rank);
  if (arena_rank == rank()) begin = std::max(begin, next_.second * page_bytes);
  end = std::min<std::uint64_t>(end, image.size());
  if (begin >= end) return;
  const ChangedArena& arena = changed(arena_rank) != nullptr ? *changed(arena_rank) : add_changed(arena_rank, image);
  if (arena.is_whole()) return;
  for (std::uint64_t at = begin - begin % line_bytes; at < end; at += line_bytes)
    save_line(arena.pages[at / page_bytes], at % page_bytes / line_bytes, image.subspan(at));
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
