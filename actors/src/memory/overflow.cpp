// SPDX-License-Identifier: Apache-2.0
#include "lockstep/detail/overflow.hpp"

#include <sys/mman.h>

#include <algorithm>
#include <cstdlib>
#include <cstring>

#include "lockstep/detail/assert.hpp"
#include "lockstep/detail/uninterruptible.hpp"

namespace lockstep {
namespace {

/// The first extent is kept between steps. It is small until a step has outgrown it, because each actor of a wide
/// transaction has one.
constexpr std::uint64_t initial_extent_bytes = 256;
constexpr std::uint64_t kept_extent_bytes = 16U << 10U;

}  // namespace

void Overflow::append(std::uint64_t offset, std::uint64_t bytes) {
  const detail::Uninterruptible section;
  if (extents_.empty()) add_extent(extents_.capacity() == 0 ? initial_extent_bytes : kept_extent_bytes);
  if (bytes > extents_.back().size - extents_.back().used) add_extent(std::max(bytes, used_bytes_));
  Extent& last = extents_.back();
  if (last.used == 0) last.offset = offset;
  last.used += bytes;
  used_bytes_ += bytes;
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
  // With small pages, the faults would take most of the time in which a large Vector doubles.
  constexpr std::uint64_t min_huge_bytes = 16U << 20U;
  if (bytes >= min_huge_bytes) ::madvise(memory, size, MADV_HUGEPAGE);
  extents_.push_back({{static_cast<std::byte*>(memory), Free{is_mapped ? size : 0}}, bytes});
}

void Overflow::Free::operator()(std::byte* memory) const {
  if (mapped_bytes == 0) return std::free(memory);
  ::munmap(memory, mapped_bytes);
}

std::span<std::byte> Overflow::piece_at(std::uint64_t offset) const noexcept {
  const auto extent = std::find_if(extents_.rbegin(), extents_.rend(),
                                   [offset](const Extent& each) { return offset - each.offset < each.used; });
  LOCKSTEP_ASSERT(extent != extents_.rend(),
                  "an arena offset must lie inside the running actor's memory; "
                  "run `verify --checked` to find the write that corrupted it");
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

void Overflow::clear() {
  if (empty()) return;
  used_bytes_ = 0;
  if (extents_.size() > 1 && extents_[0].size != kept_extent_bytes) return extents_.clear();
  extents_.resize(1);
  std::memset(extents_[0].memory.get(), 0, extents_[0].used);
  extents_[0].used = 0;
}

}  // namespace lockstep
