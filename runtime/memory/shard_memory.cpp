// SPDX-License-Identifier: Apache-2.0
#include "runtime/memory/shard_memory.hpp"

#include <fmt/format.h>

#include <algorithm>
#include <utility>

#include "lockstep/detail/assert.hpp"

namespace lockstep {

ShardMemory::ShardMemory(std::uint64_t limit_bytes, WriteBarrier& barrier)
    : barrier_(barrier), quota_{limit_bytes}, shared_(barrier, *this, &quota_) {}

Arena& ShardMemory::create_internal(std::uint64_t capacity_bytes) {
  LOCKSTEP_ASSERT(internal_.size() == slots_.size(), "internal arenas must be created before the arenas of actors");
  Arena& handle = *internal_.emplace_back(std::make_unique<Arena>(barrier_, static_cast<ArenaOwner&>(*this)));
  handle.attach(append(capacity_bytes, sizeof(ArenaHeader)));
  return handle;
}

bool ShardMemory::create(std::uint64_t capacity_bytes, std::uint32_t first_block_bytes) {
  const std::uint64_t bytes = sizeof(ArenaHeader) + class_bytes(size_class(first_block_bytes));
  if (!quota_.fits(bytes) || slots_.size() == UINT32_MAX) return false;
  quota_.used_bytes += sizeof(ArenaHeader);
  append(capacity_bytes, bytes);
  return true;
}

ArenaMemory ShardMemory::append(std::uint64_t capacity_bytes, std::uint64_t bytes) {
  const std::uint32_t index = arena_count();
  Slot& slot = slots_.emplace_back();
  slot.buffer.reserve(bytes);
  Arena::format(slot.buffer.data(), capacity_bytes);
  reserve(slot, bytes);
  // Queue the new arena for hashing. If its number was in use since the last digest(), it is already queued.
  if (index == peak_count_) {
    digests_.reserve(++peak_count_);
    stale_.reserve(peak_count_);
    stale_[stale_count_++] = index;
  }
  return memory_of(index);
}

void ShardMemory::remove(std::uint32_t index) {
  const std::uint32_t last = arena_count() - 1;
  quota_.used_bytes -= image(index).size();
  if (observer_ != nullptr) observer_->on_remove(index, last, std::move(slots_[index].buffer));
  if (index != last) slots_[index] = std::move(slots_[last]);
  slots_.pop_back();
  invalidate(index);
  invalidate(last);
}

Result<void> ShardMemory::restore(std::uint32_t index, std::uint64_t image_bytes, GrowingBuffer buffer) {
  const std::uint64_t capacity_bytes = arena(index).capacity_bytes();
  const auto reject = [&] {
    return fail(ErrorCode::corrupt, fmt::format("snapshot image of {} bytes is invalid for an arena of {} bytes",
                                                image_bytes, capacity_bytes));
  };
  if (image_bytes > capacity_bytes) return reject();
  Slot slot;
  slot.buffer = std::move(buffer);
  slot.buffer.reserve(image_bytes);
  const std::span<std::byte> restored = slot.buffer.bytes().first(image_bytes);
  if (!Arena::is_image(restored, capacity_bytes)) return reject();
  reserve(slot, image_bytes);
  if (index >= internal_.size()) quota_.used_bytes += image_bytes - image(index).size();
  slots_[index] = std::move(slot);
  arena(index).attach(memory_of(index));
  invalidate(index);
  return {};
}

/// Grows an arena's buffer and hash state to hold `bytes`. The arena's header must already be marked dirty. The size in
/// the header may exceed the buffer, because the newest blocks may still be in temporary storage (Overflow).
void ShardMemory::reserve(Slot& slot, std::uint64_t bytes) {
  const std::uint64_t used_bytes = std::min(image_at(slot.buffer.data()).size(), slot.buffer.bytes().size());
  slot.buffer.reserve(bytes);
  if (slot.buffer.bytes().size() <= page_bytes) return;
  if (!slot.lines) slot.lines = std::make_unique<LineHashes>(used_bytes);
  slot.lines->reserve(slot.buffer.bytes().size());
}

ArenaMemory ShardMemory::grow(std::uint32_t index, std::uint64_t bytes) {
  reserve(slots_[index], bytes);
  return memory_of(index);
}

/// Subtracts an arena's hash from the shard's hash, and queues the arena for the next digest() to hash again.
inline void ShardMemory::invalidate(std::uint32_t index) {
  if (digests_[index].is_zero()) return;
  sum_ -= shard_term(index, std::exchange(digests_[index], {}));
  stale_[stale_count_++] = index;
}

[[gnu::flatten]] void ShardMemory::mark_dirty(std::uint32_t index, std::uint64_t page, std::uint64_t lines) {
  Slot& slot = slots_[index];
  LOCKSTEP_ASSERT(page * page_bytes < slot.buffer.bytes().size(), "a write must end inside its arena");
  if (observer_ != nullptr && !is_dirty(index, page)) [[unlikely]]
    observer_->before_change(index, page);
  invalidate(index);
  if (slot.lines) return slot.lines->mark(slot.buffer.data(), page, lines);
  slot.only_page.dirty_lines = UINT64_MAX;
}

Digest ShardMemory::digest(std::vector<std::uint32_t>* changed) {
  peak_count_ = arena_count();
  for (const std::uint32_t index : std::span(stale_.data(), std::exchange(stale_count_, 0))) {
    if (index >= peak_count_) continue;
    if (changed != nullptr) changed->push_back(index);
    digests_[index] = hash(slots_[index], index < internal_.size() ? nullptr : hash_observer_);
    sum_ += shard_term(index, digests_[index]);
  }
  return sum_;
}

Digest ShardMemory::hash(Slot& slot, HashObserver* observer) {
  const std::span<const std::byte> bytes = image_at(slot.buffer.data());
  const auto pages = slot.lines ? slot.lines->update(bytes.data()) : std::span<const std::uint32_t>{};
  const bool is_small = bytes.size() <= page_bytes;
  const Digest result = is_small ? xxh3_128(bytes) : slot.lines->sum();
  slot.only_page = {.checksum = result.low};
  if (observer == nullptr) return result;
  if (is_small) {
    observer->on_page_hashed(bytes, 0, result.low);
  } else {
    for (const std::uint32_t page : pages) observer->on_page_hashed(bytes, page, slot.lines->pages()[page].checksum);
  }
  observer->on_image_hashed(bytes, result);
  return result;
}

bool ShardMemory::is_intact(std::uint32_t index, std::uint64_t page) const {
  const Slot& slot = slots_[index];
  if (image(index).size() > slot.buffer.bytes().size()) return false;  // The size in the header is corrupt.
  if (slot.lines) return slot.lines->checksum_error(slot.buffer.bytes(), page) == 0;
  return is_dirty(index, 0) || xxh3_128(image(index)).low == slot.only_page.checksum;
}

void ShardMemory::rehash(std::uint32_t index, std::uint64_t page) {
  const Slot& slot = slots_[index];
  LOCKSTEP_ASSERT(image(index).size() <= slot.buffer.bytes().size(), "an arena's size must not exceed its memory");
  if (slot.lines) slot.lines->absorb_error(slot.buffer.bytes(), page);
  if (!is_dirty(index, page)) mark_dirty(index, page, 1);
}

}  // namespace lockstep
