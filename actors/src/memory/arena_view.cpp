// SPDX-License-Identifier: Apache-2.0
#include "lockstep/detail/arena_view.hpp"

#include <sys/mman.h>

#include <cstring>
#include <utility>

#include "actors/src/memory/quarantine.hpp"
#include "lockstep/detail/assert.hpp"
#include "lockstep/detail/saved_errno.hpp"

namespace lockstep {

ArenaView* ArenaView::exchange_current(ArenaView* arena) {
  ArenaView* const before = std::exchange(current_, {arena, nullptr, 0, false}).arena;
  if (arena != nullptr) arena->publish();
  return before;
}

std::byte* ArenaView::current_overflow_at(BlockRef ref) noexcept {
  LOCKSTEP_ASSERT(current_.arena != nullptr, "lockstep containers must be used inside a handler");
  return current_.arena->at(ref);
}

std::byte* ArenaView::current_overflow_element_at(BlockRef ref, std::uint64_t offset) noexcept {
  LOCKSTEP_ASSERT(current_.arena != nullptr, "lockstep containers must be used inside a handler");
  Quarantine* const quarantine = Quarantine::of(*current_.arena);
  if (quarantine == nullptr) return current_.arena->at(ref) + offset;

  quarantine->note_reference(ref, offset);
  return quarantine->at(ref.offset() + offset);
}

std::byte* ArenaView::overflow_at(std::uint64_t offset) const noexcept {
  Quarantine* const quarantine = Quarantine::of(*this);
  if (quarantine == nullptr) return overflow_.piece_at(offset).data();

  quarantine->reveal_block(offset);
  return quarantine->at(offset);
}

std::uint64_t ArenaView::overflow_offset_of(const void* address) const noexcept {
  if (const Quarantine* const quarantine = Quarantine::of(*this)) return quarantine->offset_of(address);
  return overflow_.offset_of(address);
}

bool ArenaView::is_zero(std::span<const std::byte> bytes) {
  static constexpr std::byte zero_page[page_bytes] = {};
  return std::memcmp(bytes.data(), zero_page, bytes.size()) == 0;
}

std::span<std::byte> ArenaView::piece_at(std::uint64_t offset) const {
  if (Quarantine* const quarantine = Quarantine::of(*this)) return quarantine->piece_at(offset);
  if (offset >= contiguous_bytes_) return overflow_.piece_at(offset);
  return {base_ + offset, image().size() - offset};
}

void ArenaView::reserve_guard(std::uint64_t min_bytes) {
  ArenaMemory memory = owner_->grow(index_, std::max(min_bytes, header().high_water_bytes) + arena_guard_bytes);
  memory.bytes = memory.bytes.first(memory.bytes.size() - arena_guard_bytes);
  attach(*owner_, memory);
}

void ArenaView::add_overflow(std::uint64_t offset, std::uint64_t bytes) {
  Quarantine* const quarantine = Quarantine::of(*this);
  if (quarantine != nullptr && quarantine->place_block(offset, bytes)) return;

  const detail::SavedErrno saved;
  contiguous_bytes_ = std::min(contiguous_bytes_, offset);
  overflow_.append(offset, bytes);
  publish();
}

void ArenaView::move_from_overflow(std::uint64_t begin, std::uint64_t end) {
  constexpr std::size_t chunk_bytes = 2 << 20;  // One huge page.
  while (begin < end) {
    const std::span<std::byte> piece = overflow_.piece_at(begin);
    const std::size_t to_boundary = chunk_bytes - reinterpret_cast<std::uintptr_t>(piece.data()) % chunk_bytes;
    const std::size_t bytes = std::min({piece.size(), end - begin, to_boundary});

    // A page of zeros is not copied, so that it takes no memory.
    for (std::size_t at = 0; at < bytes; at += page_bytes) {
      const std::size_t count = std::min(bytes - at, page_bytes);
      if (!is_zero(piece.subspan(at, count))) std::memcpy(base_ + begin + at, &piece[at], count);
    }

    // Free the pages now, so that a large block is not resident twice.
    if (bytes == chunk_bytes) ::madvise(piece.data(), bytes, MADV_DONTNEED);
    begin += bytes;
  }
}

void ArenaView::drop_overflow(std::uint64_t memory_bytes) {
  if (has_overflow()) {
    if (Quarantine* const quarantine = Quarantine::of(*this)) quarantine->end();
    overflow_.clear();
  }
  contiguous_bytes_ = memory_bytes;
}

void ArenaView::replace_header(ArenaHeader& header) {
  contiguous_bytes_ = header.high_water_bytes;
  header_ = &header;
  publish();
}

}  // namespace lockstep
