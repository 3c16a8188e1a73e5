// SPDX-License-Identifier: Apache-2.0
#include "lockstep/detail/arena.hpp"

#include <algorithm>
#include <cstring>

#include "lockstep/detail/digest.hpp"
#include "lockstep/detail/uninterruptible.hpp"

namespace lockstep {

namespace {

constexpr const char* query_wrote = "a query must not modify the actor's state";

/// Freeing a block adds a copy of the block to the undo log, plus this many bytes: the old value of one free-list link,
/// and the trailers of both log entries.
constexpr std::uint64_t free_overhead_bytes = 48;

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

struct SizedBlock {
  Link link;
  std::uint32_t bytes;
};

void free_sized_block(const void* copy) {
  const auto [link, bytes] = *static_cast<const SizedBlock*>(copy);
  Arena::current().free(link, bytes);
}

[[gnu::cold]] bool note_corrupt_free_list() {
  detail::note_trap(TrapKind::misuse,
                    "this or an earlier handler wrote to freed memory, as through a reference to an erased element; "
                    "run `replay verify --checked` to find the write");
  return false;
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

std::span<std::byte> Arena::piece_at(std::uint64_t offset) const {
  if (offset >= contiguous_bytes_) return overflow_.piece_at(offset);
  return {base_ + offset, image().size() - offset};
}

void Arena::reserve_guard(std::uint64_t min_bytes) {
  mark_counters();  // grow() requires that the arena header is already marked dirty.
  ArenaMemory memory = owner_->grow(index_, std::max(min_bytes, header().high_water_bytes) + arena_guard_bytes);
  memory.bytes = memory.bytes.first(memory.bytes.size() - arena_guard_bytes);
  attach(memory);
}

void Arena::mark_slow(std::uint64_t offset, std::uint64_t bytes) {
  for (const std::uint64_t end = offset + bytes; offset < end;) {
    const std::uint64_t part = std::min(end - offset, page_bytes - offset % page_bytes);
    mark_lines(offset / page_bytes, line_mask(offset, part));
    offset += part;
  }
}

void Arena::notify_observer(WriteEvent event, const void* address, std::size_t bytes) const noexcept {
  if (bytes != 0 && contains(address)) barrier_->observer_->on_write_event(*this, event, offset_of(address), bytes);
}

/// Reports to the WriteObserver each free-list node that the allocator may read for size class `list`.
void Arena::inspect_free_list(std::uint32_t list) const {
  for (Link link = header().anchors[list % std::size(header().anchors)]; !link.is_null();
       link = free_block(link).next_anchor) {
    notify(WriteEvent::inspect, at(link), sizeof(FreeBlock));
    if (const Link top = free_block(link).next; !top.is_null()) notify(WriteEvent::inspect, at(top), sizeof(FreeBlock));
  }
}

inline bool Arena::is_block(Link link, std::uint64_t bytes) const {
  return offset_of(link) >= sizeof(ArenaHeader) && offset_of(link) + bytes <= header().high_water_bytes;
}

/// Checks each free-list node that the allocator may read for size class `list`. If a node is corrupt, records a trap
/// and returns false. Does not throw, because destructors and the executor also use the allocator.
[[gnu::always_inline]] inline bool Arena::check_free_list(std::uint32_t list) const {
  // Several size classes share one entry of header().anchors. That entry starts a list of the first free block of each
  // such class (its anchor), in ascending class order. Checking that order also detects a cycle in the list.
  std::uint32_t least_class = 0;
  for (Link link = header().anchors[list % std::size(header().anchors)]; !link.is_null();) {
    if (!is_block(link, sizeof(FreeBlock))) return note_corrupt_free_list();
    const FreeBlock& anchor = free_block(link);
    if (anchor.zero != 0 || anchor.size_class < least_class ||
        (anchor.size_class - list) % std::size(header().anchors) != 0)
      return note_corrupt_free_list();
    if (anchor.size_class > list) break;
    if (anchor.size_class == list) {
      if (anchor.next == link || !is_block(anchor.next.is_null() ? link : anchor.next, class_bytes(list)))
        return note_corrupt_free_list();
      if (anchor.next.is_null()) break;
      const FreeBlock& top = free_block(anchor.next);
      return (top.next_anchor.units | top.size_class | top.zero) == 0 || note_corrupt_free_list();
    }
    least_class = anchor.size_class + 1;
    link = anchor.next_anchor;
  }
  return true;
}

/// Returns the link to the oldest free block (the "anchor") of size class `list`. If that class has no free block,
/// returns the link at which its first one would be inserted.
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

[[gnu::flatten]] Link Arena::allocate(std::uint32_t bytes) {
  if (!join()) barrier_->raise(TrapKind::write_budget);
  const std::uint32_t list = size_class(bytes);
  const std::uint64_t size = class_bytes(list);
  if (outgrown_count_ != 0) [[unlikely]]
    release_outgrown_for(list);
  if (barrier_->observer_ != nullptr) [[unlikely]]
    inspect_free_list(list);
  const Link reused = check_free_list(list) ? top_free_block(list) : Link{};
  const Link link = reused.is_null() ? take_fresh_block(size) : take_free_block(reused, list, bytes);
  mutable_header().allocated_bytes += size;
  mutable_header().blocks += 1;
  return link;
}

/// Removes a block from its free list. `link` must be the result of top_free_block().
[[gnu::always_inline]] inline Link Arena::take_free_block(Link link, std::uint32_t list, std::uint32_t bytes) {
  Link& anchor = anchor_position(list);
  const bool is_anchor = anchor == link;
  Link& referrer = is_anchor ? anchor : free_block(anchor).next;
  // A free block is zero except for its header. For a large block, the undo log therefore stores only the header and an
  // instruction to zero the remaining bytes.
  const bool is_large = bytes > large_block_bytes && offset_of(link) < undo_limit_;
  const std::size_t used_bytes = std::size_t{units(bytes)} << 4;
  if (!save(&referrer, sizeof referrer) || !save(at(link), is_large ? sizeof(FreeBlock) : used_bytes) ||
      (is_large && barrier_->append({link.units + 1, 0, units(bytes) - 1, WriteBarrier::Kind::zero}) == nullptr)) {
    barrier_->raise(TrapKind::write_budget);
  }
  if (is_large) barrier_->reused_ = {reinterpret_cast<std::uintptr_t>(at(link)), used_bytes};
  if (offset_of(link) < undo_limit_) barrier_->remember(at(link), used_bytes);
  mark(at(link), used_bytes);
  mark_counters();
  mark(&referrer, sizeof referrer);
  referrer = is_anchor ? free_block(link).next_anchor : free_block(link).next;
  free_block(link) = {};
  if (barrier_->observer_ != nullptr) [[unlikely]] {
    notify(WriteEvent::release, &referrer, sizeof referrer);
    notify(WriteEvent::release, at(link), sizeof(FreeBlock));
  }
  return link;
}

[[gnu::noinline]] Link Arena::take_fresh_block(std::uint64_t bytes) {
  const std::uint64_t offset = header().high_water_bytes;
  if (bytes > capacity_bytes() - offset) {
    if (in_query_)
      detail::trap(TrapKind::arena_exhausted, "temporary containers of a query", capacity_bytes() - undo_limit_);
    detail::trap(TrapKind::arena_exhausted, "arena_bytes", capacity_bytes());
  }
  if (!in_query_ && quota_ != nullptr) charge_quota(bytes);
  mark_counters();
  if (offset + bytes > contiguous_bytes_) {
    contiguous_bytes_ = std::min(contiguous_bytes_, offset);
    overflow_.append(offset, bytes);
  } else if (bytes <= large_block_bytes) {
    mark(base_ + offset, bytes);  // Marking the whole block dirty now is cheaper than marking it write by write.
  }
  mutable_header().high_water_bytes = offset + bytes;
  return link_at(offset);
}

void Arena::charge_quota(std::uint64_t bytes) {
  if (!quota_->fits(bytes)) detail::trap(TrapKind::shard_full, "shard_memory_bytes", quota_->limit_bytes);
  quota_->used_bytes += bytes;
}

/// Makes the arena contiguous again after a handler. Blocks that did not fit while the handler ran are in overflow_, so
/// this grows the memory and copies them in. If the handler was rolled back, the blocks are only discarded.
void Arena::absorb_overflow() {
  if (header().high_water_bytes > contiguous_bytes_) {
    attach(owner_->grow(index_, header().high_water_bytes));
    overflow_.for_each_written([this](std::uint64_t offset, std::span<const std::byte> bytes) {
      mark_slow(offset, bytes.size());
      std::memcpy(base_ + offset, bytes.data(), bytes.size());
    });
  }
  overflow_.clear();
  contiguous_bytes_ = memory_bytes_;
}

void Arena::free(Link link, std::uint32_t bytes) noexcept {
  if (link.is_null()) return;
  if (!join()) return barrier_->record_trap(TrapKind::write_budget);
  const std::uint32_t list = size_class(bytes);
  LOCKSTEP_ASSERT(is_block(link, class_bytes(list)), "a freed block must belong to the current arena");
  const bool fresh = offset_of(link) >= undo_limit_;
  if (!fresh && in_query_) return detail::note_trap(TrapKind::misuse, query_wrote);
  if (barrier_->observer_ != nullptr) [[unlikely]] {
    inspect_free_list(list);
    notify(WriteEvent::inspect, at(link), class_bytes(list));
  }
  // Freeing a block copies it to the undo log, so a large block is normally freed at commit instead. Free it now only
  // if the handler may need the space (the arena is over half full) and the arena is too small to overflow the log.
  const bool has_room = header().high_water_bytes <= capacity_bytes() / 2;
  if (!fresh && bytes > large_block_bytes && (has_room || can_fill_log())) {
    notify(WriteEvent::release, at(link), bytes);
    const SizedBlock block{link, bytes};
    return dispose_at_commit(std::as_bytes(std::span(&block, 1)), free_sized_block);
  }
  if (!fresh) barrier_->discarded_bytes_ += bytes + free_overhead_bytes;
  if (check_free_list(list) && !push_free_block(link, list, bytes)) barrier_->record_trap(TrapKind::write_budget);
}

void Arena::free_outgrown(Link link, std::uint32_t bytes) noexcept {
  if (is_final()) return free(link, bytes);
  if (outgrown_count_ == 0) {
    dispose_at_commit({}, [](const void*) {
      for (const Outgrown& block : current().outgrown_) current().free(block.link, block.bytes);
      current().forget_outgrown();
    });
  }
  Outgrown& slot = outgrown_[outgrown_count_++ % std::size(outgrown_)];
  release(slot);
  notify(WriteEvent::inspect, at(link), bytes);
  notify(WriteEvent::release, at(link), bytes);
  slot = {link, bytes, xxh3_64({at(link), bytes})};
}

void Arena::check_unchanged(const Outgrown& block) const {
  if (!block.link.is_null() && xxh3_64({at(block.link), block.bytes}) != block.hash)
    detail::note_trap(TrapKind::misuse, "the handler wrote through a reference after its Vector or Ring grew");
}

/// Frees the block that a container used before it grew, without waiting for the handler to commit.
void Arena::release(Outgrown& block) {
  check_unchanged(block);
  free(block.link, block.bytes);
  block = {};
}

/// When a container grows, its old block stays allocated for a while, so that a write through a stale reference can be
/// detected. This function frees such blocks of size class `list` early, so that allocate() can reuse them. It skips
/// small blocks, of at most 1/1024 of the arena's capacity.
[[gnu::noinline]] void Arena::release_outgrown_for(std::uint32_t list) {
  if (class_bytes(list) <= capacity_bytes() / 1024) return;
  for (Outgrown& block : outgrown_) {
    if (size_class(block.bytes) == list) release(block);
  }
}

void Arena::forget_outgrown() {
  std::ranges::fill(outgrown_, Outgrown{});
  outgrown_count_ = 0;
}

void Arena::dispose_at_commit(std::span<const std::byte> object, void (*dispose)(const void*)) noexcept {
  if (!join() || !barrier_->add_disposal(*this, object, dispose)) barrier_->record_trap(TrapKind::write_budget);
}

/// Zeroes a block and adds it to its free list. Returns false if the undo log is full.
[[gnu::always_inline]] inline bool Arena::push_free_block(Link link, std::uint32_t list, std::uint32_t bytes) {
  Link& anchor = anchor_position(list);
  const bool is_anchor = anchor.is_null() || free_block(anchor).size_class != list;
  Link& referrer = is_anchor ? anchor : free_block(anchor).next;
  const std::size_t used_bytes = std::size_t{units(bytes)} << 4;
  if (!save(at(link), used_bytes) || !save(&referrer, sizeof referrer)) return false;
  mark(at(link), used_bytes);
  mark_counters();
  mark(&referrer, sizeof referrer);
  std::memset(at(link), 0, used_bytes);
  free_block(link) = is_anchor ? FreeBlock{.next_anchor = referrer, .size_class = list} : FreeBlock{.next = referrer};
  referrer = link;
  if (barrier_->observer_ != nullptr) [[unlikely]] {
    notify(WriteEvent::release, &referrer, sizeof referrer);
    notify(WriteEvent::release, at(link), used_bytes);
  }
  mutable_header().allocated_bytes -= class_bytes(list);
  mutable_header().blocks -= 1;
  return true;
}

void Arena::undo_growth(std::uint64_t high_water_bytes) {
  const std::uint64_t end = image().size();
  if (quota_ != nullptr) quota_->used_bytes -= header().high_water_bytes - high_water_bytes;
  mutable_header().high_water_bytes = high_water_bytes;
  // Zero the bytes that the handler added to the arena. A page that is not dirty is still zero, so skip it to avoid a
  // page fault.
  for (std::uint64_t from = high_water_bytes; from < end;) {
    const std::uint64_t to = std::min(end, (from / page_bytes + 1) * page_bytes);
    if (pages_[from / page_bytes].dirty_lines != 0) std::memset(base_ + from, 0, to - from);
    from = to;
  }
}

/// Appends the old contents of a range to the undo log. Returns false if the log is full.
inline bool Arena::save_units(std::uint64_t offset, std::size_t bytes) {
  const std::uint64_t begin = offset >> 4;
  const std::uint64_t end = (offset + bytes + 15) >> 4;
  const auto payload = static_cast<std::uint32_t>(end - begin);
  std::byte* const old = barrier_->append({static_cast<std::uint32_t>(begin), payload, 0, WriteBarrier::Kind::write});
  if (old == nullptr) return false;
  std::byte* const image = base_ + (begin << 4);
  copy_units(old, image, payload);
  return true;
}

/// Saves each 512-byte chunk of a range that is not yet in the undo log. Returns false if the log is full.
[[gnu::noinline]] bool Arena::save_chunks(std::uint64_t offset, std::size_t bytes) {
  constexpr std::uint64_t size = WriteBarrier::chunk_bytes;
  for (std::uint64_t chunk = offset / size * size; chunk < offset + bytes; chunk += size) {
    const std::byte** const slot = barrier_->chunk_slot(base_ + chunk);
    if (slot == nullptr) return false;
    if (*slot != nullptr) continue;
    // Skip the counters at the start of the arena header, because WriteBarrier::enter() has saved them.
    const std::uint64_t begin = std::max<std::uint64_t>(chunk, offsetof(ArenaHeader, anchors));
    if (!save_units(begin, std::min(chunk + size, undo_limit_) - begin)) return false;
    *slot = base_ + chunk;
  }
  return true;
}

/// Copies a range to the undo log, except for any part that the running handler added to the arena. Returns false if
/// the log is full. The caller must first switch the log to this arena with join(), and must mark the range dirty.
[[gnu::always_inline]] inline bool Arena::save(const void* address, std::size_t bytes) {
  const std::uint64_t offset = distance_to(address);
  if (offset >= undo_limit_ || barrier_->reused_.contains(reinterpret_cast<std::uintptr_t>(address), bytes))
    return true;
  bytes = std::min(bytes, undo_limit_ - offset);
  return barrier_->fits_exactly(bytes) ? save_units(offset, bytes) : save_chunks(offset, bytes);
}

void Arena::preserve(const void* address, std::size_t bytes) {
  if (bytes == 0) return;
  if (distance_to(address) >= contiguous_bytes_) return overflow_.note_write(address, bytes);
  const detail::Uninterruptible section;
  notify(WriteEvent::preserve, address, bytes);
  if (!join() || !save(address, bytes)) barrier_->raise(TrapKind::write_budget);
  if (!in_query_) mark(address, bytes);
}

[[gnu::flatten]] bool Arena::begin_step(void* address, std::size_t bytes) {
  LOCKSTEP_ASSERT(barrier_->arena_ == nullptr, "the previous handler's writes must be committed or undone first");
  const std::uint64_t offset = distance_to(address);
  if (!barrier_->enter(*this) || !save_units(offset, bytes)) return false;
  barrier_->first_ = {reinterpret_cast<std::uintptr_t>(address), bytes};
  mark(base_ + offset, bytes);
  return true;
}

bool Arena::join() {
  return barrier_->arena_ == this || in_query_ || barrier_->enter(*this);
}

/// Saves the old bytes to the undo log. This is the fast path, for a write within one aligned 16-byte unit.
void Arena::save_for_undo(std::uint64_t offset, std::size_t bytes) {
  if (barrier_->arena_ != this || bytes > undo_limit_ - offset || bytes - 1 > 15 - (offset & 15U) ||
      !barrier_->fits_exactly(16))
    return save_for_undo_slow(offset, bytes);
  const std::uint64_t unit = offset >> 4;
  std::byte* const old =
      barrier_->append_unchecked({static_cast<std::uint32_t>(unit), 1, 0, WriteBarrier::Kind::write});
  std::byte* const image = base_ + (unit << 4);
  std::memcpy(old, image, 16);
  barrier_->remember(image, 16);
  mark_lines(offset / page_bytes, line_mask(offset, 1));
}

/// The slow path of save_for_undo(). Handles a handler's first write to this arena, a write that crosses a 16-byte
/// boundary or undo_limit_, and any write after the undo log has switched to saving whole chunks.
void Arena::save_for_undo_slow(std::uint64_t offset, std::size_t bytes) {
  if (offset >= contiguous_bytes_ || bytes == 0) return;
  if (in_query_) detail::trap(TrapKind::misuse, query_wrote);
  if (!join()) barrier_->raise(TrapKind::write_budget);
  if (offset < undo_limit_) {
    if (!save(base_ + offset, bytes)) barrier_->raise(TrapKind::write_budget);
    barrier_->remember(base_ + offset, bytes);
    if (barrier_->first_.size == 0) barrier_->first_ = barrier_->last_;
  }
  mark(base_ + offset, bytes);
}

}  // namespace lockstep
