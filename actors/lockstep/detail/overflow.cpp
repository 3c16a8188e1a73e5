// SPDX-License-Identifier: Apache-2.0
#include "lockstep/detail/overflow.hpp"

#include <algorithm>
#include <cstring>

#include "lockstep/detail/assert.hpp"
#include "lockstep/detail/uninterruptible.hpp"

namespace lockstep {

void Overflow::append(std::uint64_t offset, std::uint64_t bytes) {
  constexpr std::uint64_t first_extent_bytes = 16U << 10U;
  const detail::Uninterruptible section;
  if (extents_.empty()) add_extent(first_extent_bytes);
  if (bytes > extents_.back().size - extents_.back().used) add_extent(std::max(bytes, used_bytes_));
  Extent& last = extents_.back();
  if (last.used == 0) last.offset = offset;
  last.used += bytes;
  used_bytes_ += bytes;
}

void Overflow::add_extent(std::uint64_t bytes) {
  std::unique_ptr<std::byte, Free> memory(static_cast<std::byte*>(std::calloc(bytes + arena_guard_bytes, 1)));
  LOCKSTEP_ASSERT(memory != nullptr, "the host must have enough memory for the blocks that a handler allocates");
  extents_.push_back({std::move(memory), bytes});
}

std::byte* Overflow::at(std::uint64_t offset) const noexcept {
  return piece_at(offset).data();
}

std::span<std::byte> Overflow::piece_at(std::uint64_t offset) const noexcept {
  const auto extent = std::find_if(extents_.rbegin(), extents_.rend(),
                                   [offset](const Extent& each) { return offset - each.offset < each.used; });
  LOCKSTEP_ASSERT(
      extent != extents_.rend(),
      "a link must point into the running actor; `replay verify --checked` finds writes that corrupt links");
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

void Overflow::copy_to(std::byte* image) const {
  static constexpr std::byte zero_page[4096] = {};
  for (const Extent& extent : extents_) {
    for (std::uint64_t done = 0; done < extent.used; done += sizeof zero_page) {
      const std::byte* const from = extent.memory.get() + done;
      const std::size_t bytes = std::min<std::uint64_t>(sizeof zero_page, extent.used - done);
      if (std::memcmp(from, zero_page, bytes) != 0) std::memcpy(image + extent.offset + done, from, bytes);
    }
  }
}

void Overflow::clear() {
  if (empty()) return;
  extents_.resize(1);
  std::memset(extents_[0].memory.get(), 0, extents_[0].used);
  extents_[0].used = used_bytes_ = 0;
}

}  // namespace lockstep
