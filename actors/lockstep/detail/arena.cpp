// SPDX-License-Identifier: Apache-2.0
#include "lockstep/detail/arena.hpp"

#include <algorithm>
#include <cstring>

namespace lockstep {

namespace {

constexpr const char* query_wrote = "a query must not modify the actor's state";

/// Returns `bytes` in 16-byte units, rounded up and at least 1.
constexpr std::uint32_t units(std::uint32_t bytes) {
  return bytes == 0 ? 1 : ((bytes - 1) >> 4) + 1;
}

void copy_units(std::byte* to, const std::byte* from, std::uint32_t count) {
  if (count == 1) {  // The common case. A constant size lets the compiler inline memcpy.
    std::memcpy(to, from, 16);
  } else {
    std::memcpy(to, from, std::size_t{count} << 4);
  }
}

}  // namespace

void Arena::format(std::byte* memory, std::uint64_t capacity_bytes) {
  LOCKSTEP_ASSERT(
      capacity_bytes >= page_bytes && capacity_bytes % page_bytes == 0 && capacity_bytes <= max_capacity_bytes,
      "arena capacity must be a multiple of 4096 between 4 KiB and 64 GiB");
  new (memory) ArenaHeader{ArenaHeader::current_layout, 0, capacity_bytes, sizeof(ArenaHeader), 0, {}};
}

bool Arena::is_image(std::span<const std::byte> image, std::uint64_t capacity_bytes) {
  ArenaHeader header;
  if (image.size() < sizeof header || image.size() > capacity_bytes) return false;
  std::memcpy(&header, image.data(), sizeof header);
  return header.layout == ArenaHeader::current_layout && header.capacity_bytes == capacity_bytes &&
         header.high_water_bytes == image.size() && header.high_water_bytes % 16 == 0;
}

/// Returns the link that refers to the anchor of a size class, or the link at which that anchor would be inserted.
inline Link& Arena::anchor_position(std::uint32_t list) const {
  Link* position = &header_->anchors[list % std::size(header_->anchors)];
  while (!position->is_null() && free_block(*position).size_class < list) position = &free_block(*position).next_anchor;
  return *position;
}

/// Returns the most recently freed block of a size class, or null.
Link Arena::top_free_block(std::uint32_t list) const {
  const Link anchor = anchor_position(list);
  if (anchor.is_null() || free_block(anchor).size_class != list) return {};
  return free_block(anchor).next.is_null() ? anchor : free_block(anchor).next;
}

/// Adds a zeroed block to its free list. The block's own page must already be dirty.
inline void Arena::link_free_block(std::uint32_t list, Link link) {
  Link& anchor = anchor_position(list);
  const bool is_anchor = anchor.is_null() || free_block(anchor).size_class != list;
  Link& referrer = is_anchor ? anchor : free_block(anchor).next;
  free_block(link) = is_anchor ? FreeBlock{.next_anchor = referrer, .size_class = list} : FreeBlock{.next = referrer};
  mark_page_of(&referrer);
  referrer = link;
}

/// Reverts link_free_block(). `link` must be the result of top_free_block().
inline void Arena::unlink_free_block(std::uint32_t list, Link link) {
  Link& anchor = anchor_position(list);
  const bool is_anchor = anchor == link;
  Link& referrer = is_anchor ? anchor : free_block(anchor).next;
  mark_page_of(&referrer);
  referrer = is_anchor ? free_block(link).next_anchor : free_block(link).next;
  free_block(link) = {};
}

Link Arena::allocate(std::uint32_t bytes) {
  if (!join()) barrier_->raise(TrapKind::write_budget);
  const std::uint32_t list = size_class(bytes);
  const std::uint64_t size = class_bytes(list);
  const Link reused = top_free_block(list);
  const Link link = reused.is_null() ? take_fresh_block(size) : take_free_block(reused, list, bytes);
  mutable_header().allocated_bytes += size;
  mutable_header().blocks += 1;
  return link;
}

Link Arena::take_free_block(Link link, std::uint32_t size_class, std::uint32_t bytes) {
  const std::uint32_t dirty = units(bytes);
  if (!is_final() && barrier_->append({link.units, 0, dirty, WriteBarrier::Kind::pop,
                                       static_cast<std::uint16_t>(size_class)}) == nullptr) {
    barrier_->raise(TrapKind::write_budget);
  }
  mark(offset_of(link), std::uint64_t{dirty} << 4);
  mark_page_of(header_);
  unlink_free_block(size_class, link);
  if (offset_of(link) < undo_limit_) barrier_->remember(at(link), std::size_t{dirty} << 4);
  return link;
}

Link Arena::take_fresh_block(std::uint64_t bytes) {
  const std::uint64_t offset = header().high_water_bytes;
  if (bytes > capacity_bytes() - offset) {
    if (in_query_)
      detail::trap(TrapKind::arena_exhausted, "temporary containers of a query", capacity_bytes() - undo_limit_);
    detail::trap(TrapKind::arena_exhausted, "arena_bytes", capacity_bytes());
  }
  if (!in_query_) record_growth(offset, bytes);
  if (offset + bytes > contiguous_bytes_) {
    contiguous_bytes_ = std::min(contiguous_bytes_, offset);
    overflow_.append(offset, bytes);
  }
  mutable_header().high_water_bytes = offset + bytes;
  return link_at(offset);
}

/// Charges a new block to the quota and marks the pages whose hashes change.
void Arena::record_growth(std::uint64_t offset, std::uint64_t bytes) {
  if (quota_ != nullptr) {
    if (!quota_->fits(bytes)) detail::trap(TrapKind::shard_full, "shard_memory_bytes", quota_->limit_bytes);
    quota_->used_bytes += bytes;
  }
  mark_page(0);
  // Only the used part of the last page is hashed, so growth changes the hashes of the old and the new last page.
  mark(offset - 1, 1);
  mark(offset + bytes - 1, 1);
}

/// Makes the image contiguous again. After a rollback or a query, the image includes no block of the overflow.
void Arena::absorb_overflow() {
  if (header().high_water_bytes > contiguous_bytes_) {
    attach(owner_->grow(index_, header().high_water_bytes));
    overflow_.copy_to(base_);
  }
  overflow_.clear();
  contiguous_bytes_ = memory_bytes_;
}

void Arena::free(Link link, std::uint32_t bytes) noexcept {
  if (link.is_null()) return;
  if (!join()) return barrier_->record_trap(TrapKind::write_budget);
  const std::uint32_t list = size_class(bytes);
  LOCKSTEP_ASSERT(
      offset_of(link) >= sizeof(ArenaHeader) && offset_of(link) + class_bytes(list) <= header().high_water_bytes,
      "a freed block must belong to the current arena");
  WriteBarrier::Trailer block{link.units, 0, units(bytes), WriteBarrier::Kind::push, static_cast<std::uint16_t>(list)};
  const bool fresh = offset_of(link) >= undo_limit_;
  if (!fresh && in_query_) return detail::note_trap(TrapKind::misuse, query_wrote);
  if (!fresh && class_bytes(list) > large_block_bytes) {
    if (!barrier_->defer_free(*this, block)) barrier_->record_trap(TrapKind::write_budget);
    return;
  }
  if (!is_final()) {
    if (!fresh) block.payload = block.dirty;
    std::byte* const old = barrier_->append(block);
    if (old == nullptr) return barrier_->record_trap(TrapKind::write_budget);
    copy_units(old, at(link), block.payload);
  }
  push_free_block(block);
}

void Arena::push_free_block(const WriteBarrier::Trailer& block) {
  const Link link{block.at};
  const std::size_t dirty_bytes = std::size_t{block.dirty} << 4;
  mark_page_of(header_);
  mark(offset_of(link), dirty_bytes);
  std::memset(at(link), 0, dirty_bytes);
  link_free_block(block.size_class, link);
  mutable_header().allocated_bytes -= class_bytes(block.size_class);
  mutable_header().blocks -= 1;
}

void Arena::undo_pop(const WriteBarrier::Trailer& block) {
  const Link link{block.at};
  std::memset(at(link), 0, std::size_t{block.dirty} << 4);
  link_free_block(block.size_class, link);
}

void Arena::undo_push(const WriteBarrier::Trailer& block, const std::byte* old) {
  const Link link{block.at};
  unlink_free_block(block.size_class, link);
  copy_units(at(link), old, block.payload);
}

void Arena::undo_growth(std::uint64_t high_water_bytes) {
  const std::uint64_t end = image().size();
  if (quota_ != nullptr) quota_->used_bytes -= header().high_water_bytes - high_water_bytes;
  mutable_header().high_water_bytes = high_water_bytes;
  // Zero the bytes that the handler added. Clean pages are still zero, so skip them to avoid page faults.
  for (std::uint64_t from = high_water_bytes; from < end;) {
    const std::uint64_t to = std::min(end, (from / page_bytes + 1) * page_bytes);
    if (is_dirty(from / page_bytes)) std::memset(base_ + from, 0, to - from);
    from = to;
  }
}

/// Saves a range to the undo log. join() must have succeeded first. Returns false if the log is full.
inline bool Arena::save_units(std::uint64_t offset, std::size_t bytes) {
  const std::uint64_t begin = offset >> 4;
  const std::uint64_t end = (offset + bytes + 15) >> 4;
  const auto payload = static_cast<std::uint32_t>(end - begin);
  std::byte* const old =
      barrier_->append({static_cast<std::uint32_t>(begin), payload, 0, WriteBarrier::Kind::write, 0});
  if (old == nullptr) return false;
  std::byte* const image = base_ + (begin << 4);
  copy_units(old, image, payload);
  barrier_->remember(image, std::size_t{payload} << 4);
  return true;
}

bool Arena::begin_step(void* address, std::size_t bytes) {
  LOCKSTEP_ASSERT(barrier_->arena_ == nullptr, "the previous handler's writes must be committed or undone first");
  const std::uint64_t offset = distance_to(address);
  if (!barrier_->enter(*this) || !save_units(offset, bytes)) return false;
  barrier_->first_ = {reinterpret_cast<std::uintptr_t>(address), bytes};
  mark(offset, bytes);
  return true;
}

bool Arena::join() {
  return barrier_->arena_ == this || in_query_ || barrier_->enter(*this);
}

/// Saves the old bytes to the undo log. This is the fast path, for a write within one aligned 16-byte unit.
void Arena::save_for_undo(std::uint64_t offset, std::size_t bytes) {
  if (barrier_->arena_ != this || bytes > undo_limit_ - offset || bytes - 1 > 15 - (offset & 15U))
    return save_for_undo_slow(offset, bytes);
  const std::uint64_t unit = offset >> 4;
  std::byte* const old = barrier_->append({static_cast<std::uint32_t>(unit), 1, 0, WriteBarrier::Kind::write, 0});
  if (old == nullptr) barrier_->raise(TrapKind::write_budget);
  std::byte* const image = base_ + (unit << 4);
  std::memcpy(old, image, 16);
  barrier_->remember(image, 16);
  mark_page(offset / page_bytes);
}

/// Slow path for a handler's first write to this arena, or a write that crosses a 16-byte boundary or undo_limit_.
void Arena::save_for_undo_slow(std::uint64_t offset, std::size_t bytes) {
  if (offset >= contiguous_bytes_ || bytes == 0) return;
  if (in_query_) detail::trap(TrapKind::misuse, query_wrote);
  if (!join()) barrier_->raise(TrapKind::write_budget);
  if (offset < undo_limit_) {
    if (!save_units(offset, std::min(bytes, undo_limit_ - offset))) barrier_->raise(TrapKind::write_budget);
    if (barrier_->first_.size == 0) barrier_->first_ = barrier_->last_;
  }
  mark(offset, bytes);
}

}  // namespace lockstep
