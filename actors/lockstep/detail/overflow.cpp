// SPDX-License-Identifier: Apache-2.0
#include "lockstep/detail/overflow.hpp"

#include <sys/mman.h>

#include <algorithm>
#include <cstdlib>
#include <cstring>

#include "lockstep/detail/assert.hpp"
#include "lockstep/detail/uninterruptible.hpp"

namespace lockstep {

void Overflow::append(std::uint64_t offset, std::uint64_t bytes) {
  constexpr std::uint64_t first_extent_bytes = 16U << 10U;
  const detail::Uninterruptible section;
  if (extents_.empty()) add_extent(first_extent_bytes);
  // Give a large block its own heap allocation (extent). Such a block is often a container's mostly unused capacity,
  // and for_each_written() can skip unwritten bytes only at the end of an extent.
  if (bytes > std::max(first_extent_bytes, used_bytes_ / 8)) add_extent(bytes);
  if (bytes > extents_.back().size - extents_.back().used) add_extent(std::max(bytes, used_bytes_));
  Extent& last = extents_.back();
  if (last.used == 0) last.offset = offset;
  last.used += bytes;
  used_bytes_ += bytes;
  if (bytes <= first_extent_bytes) last.written = last.used;
  has_large_block_ |= last.written != last.used;
}

void Overflow::add_extent(std::uint64_t bytes) {
  // Above this size, use mmap(), because calloc() may touch every page.
  constexpr std::uint64_t max_heap_bytes = 256U << 10U;
  const std::size_t size = bytes + arena_guard_bytes;
  const bool is_mapped = bytes > max_heap_bytes;
  void* const memory = is_mapped ? ::mmap(nullptr, size, PROT_READ | PROT_WRITE, MAP_PRIVATE | MAP_ANONYMOUS, -1, 0)
                                 : std::calloc(size, 1);
  LOCKSTEP_ASSERT(memory != nullptr && memory != MAP_FAILED,
                  "the host must have enough memory for the blocks that a handler allocates");
  extents_.push_back({{static_cast<std::byte*>(memory), Free{is_mapped ? size : 0}}, bytes});
}

void Overflow::Free::operator()(std::byte* memory) const {
  if (mapped_bytes == 0) return std::free(memory);
  ::munmap(memory, mapped_bytes);
}

void Overflow::extend_written(const void* address, std::uint64_t bytes) noexcept {
  for (Extent& extent : extents_) {
    const std::uint64_t distance =
        reinterpret_cast<std::uintptr_t>(address) - reinterpret_cast<std::uintptr_t>(extent.memory.get());
    if (distance < extent.used) extent.written = std::clamp(distance + bytes, extent.written, extent.used);
  }
}

std::byte* Overflow::at(std::uint64_t offset) const noexcept {
  return piece_at(offset).data();
}

std::span<std::byte> Overflow::piece_at(std::uint64_t offset) const noexcept {
  const auto extent = std::find_if(extents_.rbegin(), extents_.rend(),
                                   [offset](const Extent& each) { return offset - each.offset < each.used; });
  LOCKSTEP_ASSERT(extent != extents_.rend(),
                  "an arena offset must lie inside the running actor's memory; "
                  "run `replay verify --checked` to find the write that corrupted it");
  return std::span(extent->memory.get(), extent->used).subspan(offset - extent->offset);
}

std::uint64_t Overflow::offset_of(const void* address) const noexcept {
  for (const Extent& extent : extents_) {
    const std::uint64_t distance =
        reinterpret_cast<std::uintptr_t>(address) - reinterpret_cast<std::uintptr_t>(extent.memory.get());
    if (distance < extent.used) return extent.offset + distance;
  }
  return UINT64_MAX;
}

void Overflow::for_each_written(const std::function<void(std::uint64_t, std::span<const std::byte>)>& visit) const {
  static constexpr std::byte zero_page[4096] = {};
  for (const Extent& extent : extents_) {
    for (std::uint64_t done = 0; done < extent.written; done += sizeof zero_page) {
      const std::byte* const from = extent.memory.get() + done;
      const std::size_t bytes = std::min<std::uint64_t>(sizeof zero_page, extent.used - done);
      if (std::memcmp(from, zero_page, bytes) != 0) visit(extent.offset + done, {from, bytes});
    }
  }
}

void Overflow::clear() {
  if (empty()) return;
  extents_.resize(1);
  std::memset(extents_[0].memory.get(), 0, extents_[0].used);
  extents_[0].used = extents_[0].written = used_bytes_ = 0;
  has_large_block_ = false;
}

}  // namespace lockstep
