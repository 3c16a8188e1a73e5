// SPDX-License-Identifier: Apache-2.0
#include "runtime/memory/shard_memory.hpp"

#include <fmt/format.h>

#include <algorithm>
#include <utility>

#include "lockstep/detail/assert.hpp"

namespace lockstep {
namespace {

Digest hash_page(std::span<const std::byte> page) {
  // Most of a dirty page is usually not in the cache.
  for (std::size_t at = 0; at < page.size(); at += 64) __builtin_prefetch(&page[at]);
  return xxh3_128(page);
}

}  // namespace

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
  reserve(slot, bytes);
  Arena::format(slot.buffer.data(), capacity_bytes);
  tree_.reserve(slots_.size());
  tree_.mark(index);
  return memory_of(index);
}

void ShardMemory::remove(std::uint32_t index) {
  const std::uint32_t last = arena_count() - 1;
  quota_.used_bytes -= image(index).size();
  if (observer_ != nullptr) observer_->on_remove(index, last, std::move(slots_[index].buffer));
  if (index != last) slots_[index] = std::move(slots_[last]);
  slots_.pop_back();
  tree_.mark(index);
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
  reserve(slot, image_bytes);
  const std::span<std::byte> restored = slot.buffer.bytes().first(image_bytes);
  if (!Arena::is_image(restored, capacity_bytes)) return reject();
  if (index >= internal_.size()) quota_.used_bytes += image_bytes - image(index).size();
  slots_[index] = std::move(slot);
  arena(index).attach(memory_of(index));
  tree_.mark(index);
  return {};
}

void ShardMemory::reserve(Slot& slot, std::uint64_t bytes) {
  slot.buffer.reserve(bytes);
  const std::uint64_t pages = page_count(slot.buffer.bytes().size());
  if (pages <= 1) return;
  if (!slot.pages) slot.pages = std::make_unique<HashTree>();
  slot.pages->reserve(pages);
  slot.pages->mark(0);  // Page 0, the header, is already dirty. Carry that over to a newly created tree.
}

ArenaMemory ShardMemory::grow(std::uint32_t index, std::uint64_t bytes) {
  reserve(slots_[index], bytes);
  return memory_of(index);
}

void ShardMemory::mark_dirty(std::uint32_t index, std::uint64_t page) {
  Slot& slot = slots_[index];
  LOCKSTEP_ASSERT(page * page_bytes < slot.buffer.bytes().size(), "a write must end inside its arena");
  if (observer_ != nullptr) observer_->before_change(index, page);
  if (slot.pages) slot.pages->mark(page);
  if (std::exchange(slot.dirty, 1) == 0) tree_.mark(index);
}

Digest ShardMemory::digest(std::vector<std::uint32_t>* changed) {
  return tree_.update(slots_.size(), [this, changed](std::uint64_t index) {
    if (changed != nullptr) changed->push_back(static_cast<std::uint32_t>(index));
    return hash(slots_[index], index < internal_.size() ? nullptr : hash_observer_);
  });
}

Digest ShardMemory::hash(Slot& slot, HashObserver* observer) {
  const std::span<const std::byte> bytes = image_at(slot.buffer.data());
  slot.dirty = 0;
  const auto hash_leaf = [&bytes, observer](std::uint64_t page) {
    const Digest leaf = hash_page(image_page(bytes, page));
    if (observer != nullptr) observer->on_page_hashed(bytes, page, leaf);
    return leaf;
  };
  const Digest root = slot.pages ? slot.pages->update(page_count(bytes.size()), hash_leaf) : hash_leaf(0);
  if (observer != nullptr) observer->on_image_hashed(bytes, root);
  return root;
}

bool ShardMemory::matches_hash(std::uint32_t index, std::uint64_t page) const {
  const Slot& slot = slots_[index];
  const std::span<const Digest> leaves = slot.pages ? slot.pages->leaves() : tree_.leaves();
  const std::uint64_t leaf = slot.pages ? page : index;
  return leaf < leaves.size() && leaves[leaf] == xxh3_128(image_page(image(index), page));
}

}  // namespace lockstep
