// SPDX-License-Identifier: Apache-2.0
#include "lockstep/detail/arena_allocator.hpp"

#include <cstring>

#include "actors/src/memory/quarantine.hpp"
#include "lockstep/detail/assert.hpp"
#include "lockstep/detail/saved_errno.hpp"
#include "lockstep/trap.hpp"

namespace lockstep {
namespace {

/// Returns `bytes` rounded up to a positive multiple of 16.
constexpr std::size_t whole_units(std::uint32_t bytes) {
  return std::max<std::size_t>(padded_bytes(bytes), 16);
}

struct SizedBlock {
  BlockRef ref;
  std::uint32_t bytes;
};

[[gnu::cold]] void note_corrupt_free_list() {
  detail::note_trap(TrapKind::misuse,
                    "this or an earlier handler wrote to freed memory, as through a reference to an erased element; "
                    "run `verify --checked` to find the write");
}

}  // namespace

/// Saves a reference of a free list. References in the header are restored with the header.
inline bool ArenaAllocator::save_ref(const BlockRef& ref) {
  return is_in_head(&ref) || save(&ref, sizeof ref);
}

/// Reports to the WriteObserver each free-list node that the allocator may read for size class `list`.
void ArenaAllocator::inspect_free_list(std::uint32_t list) const {
  const auto inspect = [this](BlockRef ref) {
    if (!ref.is_null()) notify(WriteEvent::inspect, at(ref), sizeof(FreeBlock));
  };
  if (list < small_classes) return inspect(header().small_blocks[list]);
  for (BlockRef ref = header().anchors; !ref.is_null() && free_block(ref).size_class <= list;
       ref = free_block(ref).next_anchor) {
    inspect(ref);
    inspect(free_block(ref).next);
    inspect(free_block(ref).next_anchor);
  }
}

/// Reports a block that its container has given up, and that the allocator is about to read.
void ArenaAllocator::report_invalid_block(BlockRef ref, std::uint32_t bytes) {
  const std::uint64_t block_bytes = class_bytes(size_class(bytes));
  if (Quarantine* const quarantine = Quarantine::of(*this)) quarantine->invalidate_block(ref, block_bytes);
  notify(WriteEvent::inspect, at(ref), block_bytes);
}

inline bool ArenaAllocator::is_block(BlockRef ref, std::uint64_t bytes) const {
  return ref.offset() >= sizeof(ArenaHeader) && ref.offset() + bytes <= header().high_water_bytes;
}

/// Returns true if `ref` refers to a plausible free block of `bytes` that is not an anchor.
inline bool ArenaAllocator::is_stacked(BlockRef ref, std::uint64_t bytes) const {
  return is_block(ref, bytes) && free_block(ref).is_plain(ref);
}

/// Finds the free blocks of a size class that is not small, and checks each node that the allocator may read. If a node
/// is corrupt, records a trap. Does not throw, because destructors and the executor also use the allocator.
inline ArenaAllocator::FreeList ArenaAllocator::find_free_list(std::uint32_t list) const {
  // The anchors are in ascending order of size. Checking that order also detects a cycle.
  BlockRef* position = &writable_header().anchors;
  for (std::uint32_t least_class = small_classes; !position->is_null();) {
    if (!is_block(*position, sizeof(FreeBlock))) {
      note_corrupt_free_list();
      return FreeList{};
    }
    FreeBlock& anchor = free_block(*position);
    if (anchor.zero != 0 || anchor.size_class < least_class || anchor.size_class >= size_class_count) {
      note_corrupt_free_list();
      return FreeList{};
    }
    if (anchor.size_class > list) break;
    if (anchor.size_class == list) {
      if (anchor.next.is_null() ? is_block(*position, class_bytes(list)) : is_stacked(anchor.next, class_bytes(list)))
        return {position, &anchor};
      note_corrupt_free_list();
      return FreeList{};
    }
    least_class = anchor.size_class + 1;
    position = &anchor.next_anchor;
  }
  return {position, nullptr};
}

BlockRef ArenaAllocator::allocate(std::uint32_t bytes, std::uint32_t written_bytes) {
  return allocate_inline(bytes, written_bytes);
}

[[gnu::noinline]] BlockRef ArenaAllocator::allocate_other(std::uint32_t bytes, std::uint32_t written_bytes) {
  if (mode() == Mode::sealed) [[unlikely]]
    detail::trap(TrapKind::misuse, "a hosted object may fill lockstep containers only in save(); use std containers");

  const std::uint32_t list = size_class(bytes);
  const std::uint64_t size = class_bytes(list);
  if (outgrown_count_ != 0) release_outgrown_for(list);
  if (is_observed()) inspect_free_list(list);

  const std::uint32_t saved_bytes = written_bytes != 0 && bytes <= large_block_bytes ? written_bytes : bytes;
  BlockRef ref;
  if (list >= small_classes) {
    if (const auto [position, anchor] = find_free_list(list); anchor != nullptr)
      ref = take_free_block(anchor->next.is_null() ? *position : anchor->next, saved_bytes);
  } else if (BlockRef& top = writable_header().small_blocks[list]; !top.is_null()) {
    if (is_stacked(top, size)) {
      ref = take_free_block(top, saved_bytes);
    } else {
      note_corrupt_free_list();
    }
  }
  if (ref.is_null()) ref = take_fresh_block(size);

  writable_header().allocated_bytes += size;
  writable_header().blocks += 1;

  // A block that is not large has been saved already. Saving it again only for an observer could use more of the log.
  if (bytes > large_block_bytes && written_bytes != 0) {
    before_write(at(ref), written_bytes);
  } else {
    notify(WriteEvent::declare, at(ref), written_bytes);
  }
  return ref;
}

/// Removes the block that `referrer` refers to from its free list, and saves its first `bytes`.
inline BlockRef ArenaAllocator::take_free_block(BlockRef& referrer, std::uint32_t bytes) {
  const BlockRef ref = referrer;
  FreeBlock& block = free_block(ref);
  // A free block is zero except for its header, so the undo log need not copy the rest of a large one.
  const bool is_large = bytes > large_block_bytes;
  if (!save_ref(referrer) || !save(&block, is_large ? sizeof block : whole_units(bytes)) ||
      (is_large && !save_other(&block + 1, whole_units(bytes) - sizeof block, /*is_zeros=*/true)))
    trap_full_log();

  referrer = block.size_class != 0 ? block.next_anchor : block.next;
  block = {};
  notify(WriteEvent::release, &referrer, sizeof referrer);
  notify(WriteEvent::release, &block, sizeof block);
  return ref;
}

[[gnu::noinline]] BlockRef ArenaAllocator::take_fresh_block(std::uint64_t bytes) {
  constexpr std::uint64_t sparse_block_bytes = 16U << 10U;
  const std::uint64_t offset = header().high_water_bytes;
  if (bytes > unused_bytes()) {
    if (mode() == Mode::query)
      detail::trap(TrapKind::arena_exhausted, "temporary containers of a query",
                   (capacity_bytes() - fresh_begin()) / page_bytes * page_bytes);
    detail::trap(TrapKind::arena_exhausted, "arena_bytes", capacity_bytes());
  }
  if (mode() == Mode::handler && owner().used_bytes + bytes > owner().limit_bytes)
    detail::trap(TrapKind::shard_full, "shard_memory_bytes", owner().limit_bytes);

  if (mode() != Mode::query) owner().used_bytes += bytes;
  if (mode() != Mode::query && bytes > sparse_block_bytes) {
    const detail::SavedErrno saved;
    add_unwritten(offset, offset + bytes);
  }
  if (offset + bytes > contiguous_bytes()) add_overflow(offset, bytes);
  writable_header().high_water_bytes = offset + bytes;
  return {static_cast<std::uint32_t>(offset >> 4)};
}

void ArenaAllocator::free(BlockRef ref, std::uint32_t bytes) noexcept {
  free_inline(ref, bytes, bytes);
}

[[gnu::noinline]] void ArenaAllocator::free_other(BlockRef ref, std::uint32_t bytes,
                                                  std::uint32_t used_bytes) noexcept {
  if (ref.is_null()) return;
  use_allocator();
  const std::uint32_t list = size_class(bytes);
  LOCKSTEP_ASSERT(is_block(ref, class_bytes(list)), "a freed block must belong to the current arena");

  const bool is_fresh = ref.offset() >= fresh_begin();
  if (!is_fresh && mode() == Mode::query) return detail::note_trap(TrapKind::misuse, query_wrote);
  if (is_observed()) [[unlikely]] {
    inspect_free_list(list);
    report_invalid_block(ref, bytes);
  }
  if (mode() == Mode::disposal) [[unlikely]]
    return dispose_block(ref, list, whole_units(bytes));

  // Freeing a block copies it to the undo log, so a large block is normally freed at commit instead. Free it now only
  // if the handler may need the space (the arena is over half full) and the arena is too small to overflow the log.
  const auto may_need_space = [this] {
    return header().high_water_bytes > capacity_bytes() / 2 && !can_fill_log() && mode() != Mode::final;
  };
  if (bytes > large_block_bytes && !is_fresh && !may_need_space()) {
    notify(WriteEvent::release, at(ref), bytes);
    const SizedBlock block{ref, bytes};
    return dispose_at_commit(std::as_bytes(std::span(&block, 1)), [](const void* copy) {
      const auto& sized = *static_cast<const SizedBlock*>(copy);
      static_cast<ArenaAllocator*>(current_view())->free(sized.ref, sized.bytes);
    });
  }

  if (!is_fresh) discarded_bytes_ += bytes + free_overhead_bytes;
  if (!push_free_block(ref, list, whole_units(used_bytes))) note_full_log();
}

/// Zeroes a block and adds it to its free list. Returns false if the undo log is full.
[[gnu::always_inline]] inline bool ArenaAllocator::push_free_block(BlockRef ref, std::uint32_t list,
                                                                   std::size_t used_bytes) {
  const FreeList found = list < small_classes ? FreeList{&writable_header().small_blocks[list]} : find_free_list(list);
  if (found.position == nullptr) return true;
  BlockRef& referrer = found.anchor == nullptr ? *found.position : found.anchor->next;
  FreeBlock& block = free_block(ref);
  if (!save(&block, used_bytes) || !save_ref(referrer)) return false;

  std::memset(static_cast<void*>(&block), 0, used_bytes);
  const bool is_anchor = list >= small_classes && found.anchor == nullptr;
  block = is_anchor ? FreeBlock{.next_anchor = referrer, .size_class = list} : FreeBlock{.next = referrer};
  referrer = ref;
  if (is_observed()) [[unlikely]] {
    notify(WriteEvent::release, &referrer, sizeof referrer);
    notify(WriteEvent::release, &block, used_bytes);
  }

  writable_header().allocated_bytes -= class_bytes(list);
  writable_header().blocks -= 1;
  return true;
}

/// Frees a block during commit(). Only its start goes through the undo log, so that even the smallest log fits.
[[gnu::noinline]] void ArenaAllocator::dispose_block(BlockRef ref, std::uint32_t list, std::size_t used_bytes) {
  const auto hash_logged_writes = [this] {
    if (undo_log().has_entries()) hash().add_log_without_zeros<false>(base(), undo_log(), nullptr);
    undo_log().clear();
  };
  hash_logged_writes();  // A destructor may have written to the block.

  const std::size_t logged_bytes = std::min<std::size_t>(used_bytes, 1024);
  const std::uint64_t end = ref.offset() + used_bytes;
  for (std::uint64_t begin = ref.offset() + logged_bytes; begin < end; begin += page_bytes - begin % page_bytes) {
    const std::span piece(base() + begin, std::min(end - begin, page_bytes - begin % page_bytes));
    if (is_zero(piece)) continue;
    if (owner().watches_writes) owner().before_change(index(), begin, begin + piece.size());
    hash().remove(piece, begin);
    std::memset(piece.data(), 0, piece.size());
  }

  notify(WriteEvent::release, at(ref), used_bytes);
  const bool has_fit = push_free_block(ref, list, logged_bytes);
  LOCKSTEP_ASSERT(has_fit, "the start of a block must fit in the undo log");
  hash_logged_writes();
}

void ArenaAllocator::free_outgrown(BlockRef ref, std::uint32_t bytes) noexcept {
  if (mode() != Mode::handler) return free(ref, bytes);
  set_needs_finish(true);
  if (outgrown_count_ == 0) {
    dispose_at_commit({}, [](const void*) {
      auto& arena = static_cast<ArenaAllocator&>(*current_view());
      for (const Outgrown& block : arena.outgrown_) arena.free(block.ref, block.bytes);
    });
  }

  Outgrown& slot = outgrown_[outgrown_count_++ % std::size(outgrown_)];
  release(slot);
  if (is_observed()) report_invalid_block(ref, bytes);
  notify(WriteEvent::release, at(ref), bytes);
  slot = {ref, bytes, xxh3_64({at(ref), bytes})};
}

void ArenaAllocator::check_outgrown() const {
  if (outgrown_count_ == 0) return;
  for (const Outgrown& block : outgrown_) check_unchanged(block);
}

void ArenaAllocator::check_unchanged(const Outgrown& block) const {
  if (!block.ref.is_null() && xxh3_64({at(block.ref), block.bytes}) != block.hash)
    detail::note_trap(TrapKind::misuse, "the handler wrote through a reference after its Vector or Ring grew");
}

/// Frees the block that a container used before it grew, without waiting for the handler to commit.
void ArenaAllocator::release(Outgrown& block) {
  check_unchanged(block);
  free(block.ref, block.bytes);
  block = {};
}

/// When a container grows, its old block stays allocated for a while, so that a write through a stale reference can be
/// detected. This function frees such blocks of size class `list` early, so that allocate() can reuse them. It skips
/// small blocks, of at most 1/1024 of the arena's capacity.
[[gnu::noinline]] void ArenaAllocator::release_outgrown_for(std::uint32_t list) {
  if (class_bytes(list) <= capacity_bytes() / 1024) return;
  for (Outgrown& block : outgrown_) {
    if (size_class(block.bytes) == list) release(block);
  }
}

void ArenaAllocator::note_spare_capacity(const void* container, std::uint64_t bytes) noexcept {
  if (mode() == Mode::query || !contains(container)) return;
  use_allocator();
  spare_bytes_ = std::max(spare_bytes_, static_cast<std::int64_t>(bytes));
}

void ArenaAllocator::request_compaction() noexcept {
  use_allocator();
  spare_bytes_ = compaction_request;
}

bool ArenaAllocator::should_shrink_to(std::uint64_t bytes) const {
  return mode() == Mode::handler && header().high_water_bytes > 4 * std::uint64_t{min_reclaimed_bytes} &&
         bytes <= unused_bytes() && owner().used_bytes + bytes <= owner().limit_bytes;
}

void ArenaAllocator::dispose_at_commit(std::span<const std::byte> object, void (*dispose)(const void*)) noexcept {
  use_allocator();
  if (!undo_log().charge(sizeof(Disposal))) return note_full_log();
  const detail::SavedErrno saved;
  Disposal& disposal = disposals_.emplace_back();
  std::ranges::copy(object, disposal.object);
  disposal.dispose = dispose;
}

// The end of a step.

[[gnu::noinline]] void ArenaAllocator::run_disposals() {
  const Mode before = mode();
  set_mode(Mode::disposal);
  undo_log().refund();
  absorb_fresh();  // Sends each block to dispose_block().

  for (; has_disposals(); disposals_.pop_back()) disposals_.back().dispose(disposals_.back().object);
  set_mode(before);
}

[[gnu::noinline]] void ArenaAllocator::undo_allocations() {
  for_each_fresh([this](std::uint64_t begin, std::uint64_t end) {
    if (begin < contiguous_bytes()) std::memset(base() + begin, 0, std::min(end, contiguous_bytes()) - begin);
  });
  owner().used_bytes -= header().high_water_bytes - fresh_begin();
  writable_header() = old_header_;
  drop_overflow(memory_bytes_);
  if (current_view() == this) make_current();  // Containers have a copy of the contiguous size.

  spare_bytes_ = 0;
  disposals_.clear();
  undo_log().refund();
  end_allocations();
}

void ArenaAllocator::end_allocations() {
  has_used_allocator_ = false;
  clear_unwritten();
  if (outgrown_count_ == 0) return;

  std::ranges::fill(outgrown_, Outgrown{});
  outgrown_count_ = 0;
}

}  // namespace lockstep
