// SPDX-License-Identifier: Apache-2.0
#include "actors/src/memory/quarantine.hpp"

#include <algorithm>
#include <cstring>
#include <iterator>
#include <utility>

#include "lockstep/detail/assert.hpp"
#include "lockstep/detail/invalidation.hpp"
#include "lockstep/detail/map_tree.hpp"
#include "lockstep/detail/saved_errno.hpp"

// These functions are null unless the program has AddressSanitizer.
extern "C" [[gnu::weak]] void __asan_poison_memory_region(const volatile void* address, std::size_t bytes);
extern "C" [[gnu::weak]] void __asan_unpoison_memory_region(const volatile void* address, std::size_t bytes);

namespace lockstep {
namespace {

/// Once a handler has used this much memory, its further invalidations go unnoticed.
constexpr std::uint64_t max_quarantine_bytes = 64U << 20U;
constexpr std::uint64_t bookkeeping_bytes = 256;  // For each range.
/// Limits the work for each access to a string or an event, and for each erase from a Vector.
constexpr std::uint64_t max_repeated_copy_bytes = 16U << 10U;

void poison_memory(std::span<std::byte> memory) {
  std::memset(memory.data(), garbage_byte, memory.size());
  if (has_address_sanitizer()) __asan_poison_memory_region(memory.data(), memory.size());
}

void unpoison_memory(std::span<std::byte> memory) {
  if (has_address_sanitizer()) __asan_unpoison_memory_region(memory.data(), memory.size());
}

/// Returns the first of disjoint ranges that ends after `offset`.
auto first_range_after(auto& ranges, std::uint64_t offset) {
  const auto next = ranges.upper_bound(offset);
  if (next == ranges.begin()) return next;

  const auto previous = std::prev(next);
  return offset - previous->first < previous->second.size() ? previous : next;
}

}  // namespace

bool has_address_sanitizer() {
  return &__asan_poison_memory_region != nullptr;
}

Quarantine::Quarantine(Arena& arena, bool is_query)
    : arena_(&arena),
      older_(std::exchange(newest_, this)),
      memory_bytes_(is_query ? 0 : arena.memory_bytes()),
      base_bytes_(is_query ? 0 : std::exchange(arena.contiguous_bytes_, 0)) {
  if (older_ == nullptr) detail::quarantine::sequence_edits = 1;
  if (is_query) return;

  arena.overflow_.pin();
  arena.publish();
  arena.needs_finish_ = true;
  ++detail::map_leaf_removals;  // An iterator that has the value 0 is not checked.
}

Quarantine::~Quarantine() {
  end();
  newest_ = older_;
}

Quarantine* Quarantine::around(const void* address) {
  for (Quarantine* each = newest_; each != nullptr; each = each->older_) {
    if (each->arena_ == nullptr) continue;

    const std::uint64_t offset = each->offset_of(address);
    const bool is_state_of_query = offset < each->arena_->contiguous_bytes_;
    if (offset != UINT64_MAX && !is_state_of_query) return each;
  }
  return nullptr;
}

void Quarantine::end() {
  if (arena_ == nullptr) return;

  unpoison_offsets(0, UINT64_MAX);
  for (const auto& [offset, memory] : moved_) {
    const std::span<std::byte> home = home_at(offset).first(memory.size());
    unpoison_memory(home);
    std::memcpy(home.data(), memory.data(), memory.size());
  }

  Arena& arena = *std::exchange(arena_, nullptr);
  const bool is_query = memory_bytes_ == 0;
  if (is_query) return;

  arena.contiguous_bytes_ = base_bytes_;
  arena.memory_bytes_ = memory_bytes_;
  arena.overflow_.unpin();
  arena.publish();
}

// Translation between offsets and addresses.

/// Returns the place of the bytes from `offset` on in the arena's own memory, as far as they are contiguous.
std::span<std::byte> Quarantine::home_at(std::uint64_t offset) const {
  const std::uint64_t base_bytes = std::max(base_bytes_, arena_->contiguous_bytes_);
  if (offset < base_bytes) return {arena_->base_ + offset, base_bytes - offset};
  return arena_->overflow_.piece_at(offset);
}

/// Like home_at(), but follows the moves.
std::span<std::byte> Quarantine::location_of(std::uint64_t offset) const {
  const auto moved = first_range_after(moved_, offset);
  if (moved == moved_.end()) return home_at(offset);
  if (moved->first <= offset) return moved->second.subspan(offset - moved->first);

  const std::span<std::byte> home = home_at(offset);
  return home.first(std::min(home.size(), moved->first - offset));
}

std::byte* Quarantine::at(std::uint64_t offset) const {
  LOCKSTEP_ASSERT(offset < std::max(arena_->header().high_water_bytes, base_bytes_),
                  "a handler must not use a container or string through an invalidated reference; "
                  "build the test with -fsanitize=address to find the line");
  return location_of(offset).data();
}

std::uint64_t Quarantine::offset_of(const void* address) const {
  const std::uint64_t distance = arena_->distance_to(address);
  if (distance < std::max(base_bytes_, arena_->contiguous_bytes_)) return distance;

  const auto number = reinterpret_cast<std::uintptr_t>(address);
  if (const auto next = origins_.upper_bound(number); next != origins_.begin()) {
    const auto& [start, origin] = *std::prev(next);
    const auto [offset, bytes] = origin;
    if (number - start < bytes) return offset + (number - start);
  }
  return arena_->overflow_.offset_of(address);
}

std::span<std::byte> Quarantine::piece_at(std::uint64_t offset) {
  unpoison_offsets(offset, 1);

  const auto poisoned = poisoned_.upper_bound(offset);
  const std::uint64_t end = poisoned != poisoned_.end() ? poisoned->first : arena_->header().high_water_bytes;
  const std::span<std::byte> piece = location_of(offset);
  return piece.first(std::min(piece.size(), end - offset));
}

bool Quarantine::place_block(std::uint64_t offset, std::uint64_t bytes) {
  if (offset + bytes <= base_bytes_) return true;

  base_bytes_ = std::min(base_bytes_, offset);
  return false;
}

void Quarantine::read(std::uint64_t offset, std::span<std::byte> into) {
  for (std::size_t done = 0; done != into.size();) {
    const std::span<const std::byte> piece = piece_at(offset + done);
    const std::size_t bytes = std::min(piece.size(), into.size() - done);
    std::memcpy(&into[done], piece.data(), bytes);
    done += bytes;
  }
}

// Moving.

bool Quarantine::has_room_for(std::uint64_t bytes) const {
  return used_bytes_ + bytes <= max_quarantine_bytes;
}

std::span<std::byte> Quarantine::allocate(std::uint64_t bytes) {
  used_bytes_ += bytes + bookkeeping_bytes;
  return {buffers_.emplace_back(std::make_unique_for_overwrite<std::byte[]>(bytes)).get(), bytes};
}

/// Divides the moved range that has bytes on both sides of `offset`, if there is one.
void Quarantine::split_at(std::uint64_t offset) {
  const auto moved = first_range_after(moved_, offset);
  if (moved == moved_.end() || moved->first >= offset) return;

  const std::span<std::byte> memory = moved->second;
  moved->second = memory.first(offset - moved->first);
  moved_.emplace(offset, memory.subspan(offset - moved->first));
}

void Quarantine::move(std::uint64_t offset, std::uint64_t bytes) {
  const detail::SavedErrno saved;
  const std::uint64_t end = offset + bytes;
  const std::span<std::byte> memory = allocate(bytes);
  read(offset, memory);

  split_at(offset);
  split_at(end);
  for (std::uint64_t next = offset; next != end;) {
    const std::span<std::byte> piece = location_of(next);
    const std::span<std::byte> old = piece.first(std::min(piece.size(), end - next));
    poison_memory(old);
    next += old.size();
  }
  poison_copies_at(offset, bytes);

  moved_.erase(moved_.lower_bound(offset), moved_.lower_bound(end));
  moved_.emplace(offset, memory);
  origins_.emplace(reinterpret_cast<std::uintptr_t>(memory.data()), std::pair(offset, bytes));
}

void Quarantine::note_reference(BlockRef block, std::uint64_t offset_in_block) {
  const detail::SavedErrno saved;
  std::uint64_t& lowest = lowest_references_.try_emplace(block.offset(), offset_in_block).first->second;
  lowest = std::min(lowest, offset_in_block);

  // The handler may read the following elements through this address.
  const std::uint64_t offset = block.offset() + offset_in_block;
  const auto end = ends_of_hidden_.find(block.offset());
  if (end != ends_of_hidden_.end() && offset < end->second) unpoison_offsets(offset, end->second - offset);
}

void Quarantine::invalidate_block(BlockRef block, std::uint64_t bytes) {
  const detail::SavedErrno saved;
  lowest_references_.erase(block.offset());
  ends_of_hidden_.erase(block.offset());
  arrays_.erase(block.offset());
  invalidate_positions(block, 0, UINT32_MAX);
  leaf_removals_at_free_[block.offset()] = detail::map_leaf_removals;
  unpoison_offsets(block.offset(), bytes);

  const bool is_contiguous = location_of(block.offset()).size() >= bytes;
  if (!is_contiguous || has_room_for(bytes)) move(block.offset(), bytes);
}

void Quarantine::invalidate_slot(const void* slot, std::uint64_t bytes) {
  if (has_room_for(bytes)) move(offset_of(slot), bytes);
}

bool Quarantine::invalidate_tail(const void* block, std::uint64_t bytes, std::uint64_t valid_bytes) {
  const std::uint64_t offset = offset_of(block);
  const auto lowest = lowest_references_.find(offset);
  const bool has_only_invalid_references = lowest != lowest_references_.end() && lowest->second >= valid_bytes;
  if (!has_only_invalid_references || bytes > max_repeated_copy_bytes || !has_room_for(bytes)) return false;

  lowest_references_.erase(lowest);
  move(offset, bytes);
  return true;
}

bool Quarantine::is_freed_since(const void* block, std::uint64_t leaf_removals) const {
  const auto freed = leaf_removals_at_free_.find(offset_of(block));
  return freed != leaf_removals_at_free_.end() && freed->second > leaf_removals;
}

// Poisoning in place.

void Quarantine::poison(const void* zeros, std::uint64_t bytes) {
  if (!has_room_for(0)) return;

  const detail::SavedErrno saved;
  const std::uint64_t offset = offset_of(zeros);
  unpoison_offsets(offset, bytes);
  poison_copies_at(offset, bytes);

  const std::span memory(at(offset), bytes);
  poison_memory(memory);
  poisoned_.emplace(offset, memory);
  used_bytes_ += bookkeeping_bytes;
}

void Quarantine::hide(const void* block, std::uint64_t offset_in_block, std::uint64_t bytes) {
  const std::uint64_t block_offset = offset_of(block);
  if (bytes == 0 || bytes > max_repeated_copy_bytes || arrays_.contains(block_offset) || !has_room_for(0)) return;

  const detail::SavedErrno saved;
  const std::uint64_t offset = block_offset + offset_in_block;
  std::vector<std::byte> contents(bytes);
  read(offset, contents);

  poison(at(offset), bytes);
  hidden_[offset] = std::move(contents);
  ends_of_hidden_[block_offset] = offset + bytes;
}

void Quarantine::note_array_use(const void* block) {
  const detail::SavedErrno saved;
  arrays_.insert(offset_of(block));
}

void Quarantine::reveal_block(std::uint64_t offset) {
  if (const auto end = ends_of_hidden_.extract(offset)) unpoison_offsets(offset, end.mapped() - offset);
}

void Quarantine::unpoison_offsets(std::uint64_t offset, std::uint64_t bytes) {
  const auto is_garbage = [](std::byte each) { return each == std::byte{garbage_byte}; };
  auto range = first_range_after(poisoned_, offset);
  for (; range != poisoned_.end() && range->first < offset + bytes; range = poisoned_.erase(range)) {
    const std::span<std::byte> memory = range->second;
    unpoison_memory(memory);

    // Optimised code gives an Optional a value without a report. A stale write must stay visible too.
    const auto contents = hidden_.extract(range->first);
    if (!std::ranges::all_of(memory, is_garbage)) continue;

    std::ranges::fill(memory, std::byte{0});
    if (contents) std::ranges::copy(contents.mapped(), memory.begin());
  }
}

// Iterators.

void Quarantine::invalidate_positions(BlockRef block, std::uint32_t first, std::uint32_t last) {
  if (!has_room_for(0)) return;

  const detail::SavedErrno saved;
  std::uint32_t& edits = detail::quarantine::sequence_edits;
  edits_[block.offset()].push_back({edits, first, last});
  used_bytes_ += sizeof(Edit);
  ++edits;
}

bool Quarantine::is_invalidated_since(BlockRef block, std::uint32_t position, std::uint32_t edits) const {
  const auto found = edits_.find(block.offset());
  if (found == edits_.end()) return false;

  const std::span later(std::ranges::lower_bound(found->second, edits, {}, &Edit::number), found->second.end());
  return std::ranges::any_of(later, [&](const Edit& edit) { return edit.first <= position && position <= edit.last; });
}

void* Quarantine::garbage(std::uint64_t bytes) {
  if (garbage_.size() < bytes) {
    const detail::SavedErrno saved;
    garbage_ = allocate(bytes);
    poison_memory(garbage_);
  }
  return garbage_.data();
}

// Copies.

const void* Quarantine::copy_for_reading(const void* address, std::uint64_t bytes) {
  if (bytes == 0 || bytes > max_repeated_copy_bytes) return address;
  // HostedChecker explains a view that a hosted object keeps.
  if (arena_->mode_ == WriteBarrier::Mode::sealed) return address;

  const std::uint64_t offset = offset_of(address);
  if (const auto found = copies_.find(offset); found != copies_.end()) {
    const std::span<const std::byte> copy = found->second;
    if (copy.size() == bytes && std::memcmp(copy.data(), address, bytes) == 0) return copy.data();
    poison_copies_at(offset, 1);
  }
  if (!has_room_for(bytes)) return address;

  const detail::SavedErrno saved;
  const std::span<std::byte> copy = allocate(bytes);
  std::memcpy(copy.data(), address, bytes);
  copies_.emplace(offset, copy);
  return copy.data();
}

void Quarantine::poison_copies_at(std::uint64_t offset, std::uint64_t bytes) {
  auto copy = copies_.lower_bound(offset);
  for (; copy != copies_.end() && copy->first < offset + bytes; copy = copies_.erase(copy)) poison_memory(copy->second);
}

namespace detail::quarantine {

void poison(const void* zeros, std::size_t bytes) noexcept {
  if (Quarantine* const found = Quarantine::around(zeros)) found->poison(zeros, bytes);
}

void unpoison(const void* address, std::size_t bytes) noexcept {
  if (Quarantine* const found = Quarantine::around(address)) found->unpoison(address, bytes);
}

const void* copy_for_reading(const void* address, std::size_t bytes) noexcept {
  Quarantine* const found = Quarantine::around(address);
  return found != nullptr ? found->copy_for_reading(address, bytes) : address;
}

void poison_copies(const void* address, std::size_t bytes) noexcept {
  if (Quarantine* const found = Quarantine::around(address)) found->poison_copies(address, bytes);
}

void invalidate_slot(const void* slot, std::size_t bytes) noexcept {
  if (Quarantine* const found = Quarantine::around(slot)) found->invalidate_slot(slot, bytes);
}

bool invalidate_tail(const void* block, std::size_t bytes, std::size_t valid_bytes) noexcept {
  Quarantine* const found = Quarantine::around(block);
  return found != nullptr && found->invalidate_tail(block, bytes, valid_bytes);
}

void hide(const void* block, std::size_t offset, std::size_t bytes) noexcept {
  if (Quarantine* const found = Quarantine::around(block)) found->hide(block, offset, bytes);
}

void note_array_use(const void* block) noexcept {
  if (Quarantine* const found = Quarantine::around(block)) found->note_array_use(block);
}

void invalidate_positions(BlockRef block, std::uint32_t first, std::uint32_t last) noexcept {
  if (Quarantine* const found = Quarantine::of(Arena::current())) found->invalidate_positions(block, first, last);
}

bool is_invalidated_since(BlockRef block, std::uint32_t position, std::uint32_t edits) noexcept {
  const Quarantine* const found = Quarantine::of(Arena::current());
  return found != nullptr && found->is_invalidated_since(block, position, edits);
}

void* garbage(std::size_t bytes) noexcept {
  Quarantine* const found = Quarantine::of(Arena::current());
  return found != nullptr ? found->garbage(bytes) : nullptr;
}

bool is_freed_since(const void* block, std::uint64_t leaf_removals) noexcept {
  const Quarantine* const found = Quarantine::around(block);
  return found != nullptr && found->is_freed_since(block, leaf_removals);
}

bool contains(const void* address) noexcept {
  return Quarantine::around(address) != nullptr;
}

}  // namespace detail::quarantine

}  // namespace lockstep
