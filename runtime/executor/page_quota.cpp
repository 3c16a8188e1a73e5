// SPDX-License-Identifier: Apache-2.0
#include "runtime/executor/page_quota.hpp"

#include <algorithm>
#include <bit>
#include <cstring>

#include "lockstep/detail/arena.hpp"
#include "lockstep/detail/assert.hpp"
#include "runtime/executor/or_abort.hpp"

namespace lockstep {

PageQuota::PageQuota(std::uint64_t bytes)
    : capacity_(std::max<std::uint64_t>(bytes / page_bytes, 1)),
      memory_(or_abort(Region::reserve(capacity_ * page_bytes, "snapshot page copies"))),
      entries_(std::bit_ceil(2 * capacity_)) {
  free_.reserve(capacity_);
  clear();
}

void PageQuota::clear() {
  std::ranges::fill(entries_, Entry{});
  held_ = 0;
  free_.clear();
  // Allocate low slots first, so that light use touches little memory.
  for (std::size_t copy = capacity_; copy > 0; --copy) free_.push_back(static_cast<std::uint32_t>(copy - 1));
}

std::size_t PageQuota::home_of(const std::byte* page) const {
  const auto number = reinterpret_cast<std::uintptr_t>(page) / page_bytes;
  return (number * 0x9E3779B97F4A7C15U >> 20U) & (entries_.size() - 1);  // Fibonacci hashing spreads adjacent pages.
}

/// Returns the page's slot, or the free slot where it would be inserted.
std::size_t PageQuota::slot_of(const std::byte* page) const {
  std::size_t at = home_of(page);
  while (entries_[at].page != nullptr && entries_[at].page != page) at = (at + 1) & (entries_.size() - 1);
  return at;
}

std::byte* PageQuota::copy_at(std::uint32_t copy) const {
  return memory_.data() + std::size_t{copy} * page_bytes;
}

bool PageQuota::keep(const std::byte* page) {
  if (free_.empty()) return false;
  Entry& entry = entries_[slot_of(page)];
  LOCKSTEP_ASSERT(entry.page == nullptr, "a page must be copied only once per snapshot");
  entry = {page, free_.back()};
  free_.pop_back();
  std::memcpy(copy_at(entry.copy), page, page_bytes);
  ++held_;
  return true;
}

const std::byte* PageQuota::find(const std::byte* page) const {
  const Entry& entry = entries_[slot_of(page)];
  return entry.page == nullptr ? nullptr : copy_at(entry.copy);
}

void PageQuota::release(const std::byte* page) {
  const std::size_t mask = entries_.size() - 1;
  std::size_t gap = slot_of(page);
  if (entries_[gap].page == nullptr) return;
  free_.push_back(entries_[gap].copy);
  --held_;
  for (std::size_t at = (gap + 1) & mask; entries_[at].page != nullptr; at = (at + 1) & mask) {
    // Move the entry back into the freed slot, unless that would place it before the slot it hashes to.
    if (((at - home_of(entries_[at].page)) & mask) < ((at - gap) & mask)) continue;
    entries_[gap] = entries_[at];
    gap = at;
  }
  entries_[gap] = {};
}

}  // namespace lockstep
