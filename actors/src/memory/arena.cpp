// SPDX-License-Identifier: Apache-2.0
#include "lockstep/detail/arena.hpp"

#include <sys/mman.h>

#include <algorithm>
#include <cstring>
#include <utility>

#include "base/state_digest.hpp"
#include "lockstep/detail/prefetch_line.hpp"
#include "lockstep/detail/saved_errno.hpp"
#include "lockstep/detail/uninterruptible.hpp"

namespace lockstep {
namespace {

static_assert(page_bytes == state_page_bytes);

constexpr std::byte zero_page[page_bytes] = {};
constexpr const char* query_wrote = "a query must not modify the actor's state";

/// Returns `bytes` rounded up to a positive multiple of 16.
constexpr std::size_t whole_units(std::uint32_t bytes) {
  return std::max<std::size_t>(padded_bytes(bytes), 16);
}

struct SizedBlock {
  BlockRef ref;
  std::uint32_t bytes;
};

void free_sized_block(const void* copy) {
  const auto [ref, bytes] = *static_cast<const SizedBlock*>(copy);
  Arena::current().free(ref, bytes);
}

// Every commit runs the next two functions. For one unit, g++ 12 needs about 40 instructions, and the assembly code 26.

/// Returns the terms (base/state_digest.hpp) of an entry's new units, which are at `now`, minus those of its old units.
/// Optionally copies the new units to `copy`.
template <bool copies>
[[gnu::always_inline]] inline Digest change_of_terms(const UndoLog::Entry& entry, const std::byte* now,
                                                     const std::byte* keys, std::byte* copy) {
  std::size_t bytes = entry.length;
#ifdef __x86_64__
  Digest change;
  asm volatile(
      "   xor %k[low], %k[low]; xor %k[high], %k[high]\n"
      "1: mov -16(%[now],%[at]), %%rax; mov -8(%[now],%[at]), %%rdx\n"
      "   .if %c[copies]; mov %%rax, -16(%[copy],%[at]); mov %%rdx, -8(%[copy],%[at]); .endif\n"
      "   add -16(%[keys],%[at]), %%rax; add -8(%[keys],%[at]), %%rdx\n"
      "   mul %%rdx; add %%rax, %[low]; adc %%rdx, %[high]\n"
      "   mov -8(%[entry],%[at]), %%rax; mov (%[entry],%[at]), %%rdx\n"
      "   add -16(%[keys],%[at]), %%rax; add -8(%[keys],%[at]), %%rdx\n"
      "   mul %%rdx; sub %%rax, %[low]; sbb %%rdx, %[high]\n"
      "   sub $16, %[at]; jnz 1b"
      : [low] "=&r"(change.low), [high] "=&r"(change.high), [at] "+&r"(bytes)
      :
      [entry] "r"(&entry), [now] "r"(now), [keys] "r"(keys), [copy] "r"(copies ? copy : now), [copies] "i"(int{copies})
      : "rax", "rdx", "cc", "memory");
  return change;
#else
  if constexpr (copies) std::memcpy(copy, now, bytes);
  HashSum change = 0;
  for (std::size_t at = 0; at != bytes; at += 16)
    change += nh_product(now + at, keys + at) - nh_product(entry.old() + at, keys + at);
  return to_digest(change);
#endif
}

/// Adds `change` to a page's sum, and with the page's weight to the arena's sum.
[[gnu::always_inline]] inline void add_change(PageHash& page, HashSum& arena_sum, Digest change) {
#ifdef __x86_64__
  static_assert(offsetof(PageHash, sum) == 0 && offsetof(PageHash, weight) == 16);
  asm volatile(
      "add %%rax, (%[page]); adc %[high], 8(%[page])\n"
      "imul 16(%[page]), %[high]; mulq 16(%[page]); add %[high], %%rdx\n"
      "add %%rax, (%[sum]); adc %%rdx, 8(%[sum])"
      : "+&a"(change.low), [high] "+&r"(change.high)
      : [page] "r"(&page), [sum] "r"(&arena_sum)
      : "rdx", "cc", "memory");
#else
  const HashSum whole = HashSum{change.high} << 64U | change.low;
  page.sum += whole;
  arena_sum += whole * page.weight;
#endif
}

[[gnu::cold]] void note_corrupt_free_list() {
  detail::note_trap(TrapKind::misuse,
                    "this or an earlier handler wrote to freed memory, as through a reference to an erased element; "
                    "run `verify --checked` to find the write");
}

}  // namespace

void PageHash::set_weights(std::span<PageHash> pages, std::uint64_t first) {
  for (std::uint64_t page = first; page < pages.size(); ++page) pages[page].weight = page_weight(page);
}

void Arena::format(std::byte* memory, std::uint64_t capacity_bytes, std::uint32_t root_bytes) {
  LOCKSTEP_ASSERT(
      capacity_bytes >= page_bytes && capacity_bytes % page_bytes == 0 && capacity_bytes <= max_capacity_bytes,
      "arena capacity must be a multiple of 4096 between 4 KiB and 64 GiB");
  const std::uint32_t blocks = root_bytes == 0 ? 0 : 1;
  const std::uint64_t allocated = blocks * class_bytes(size_class(root_bytes));
  const auto pages = static_cast<std::uint32_t>(capacity_bytes / page_bytes);
  new (memory)
      ArenaHeader{ArenaHeader::current_layout, blocks, pages, {}, sizeof(ArenaHeader) + allocated, allocated, {}};
}

bool Arena::is_image(std::span<const std::byte> image, std::uint64_t capacity_bytes) {
  ArenaHeader header;
  if (image.size() < sizeof header || image.size() > capacity_bytes) return false;
  std::memcpy(&header, image.data(), sizeof header);
  return header.layout == ArenaHeader::current_layout && header.capacity_bytes() == capacity_bytes &&
         header.high_water_bytes == image.size() && header.high_water_bytes % 16 == 0;
}

Arena* Arena::set_current(Arena* arena) {
  Arena* const before = std::exchange(current_, {arena, nullptr, 0, false}).arena;
  if (arena != nullptr) arena->publish();
  return before;
}

std::byte* Arena::current_overflow_at(BlockRef ref) noexcept {
  return current().at(ref);
}

std::span<std::byte> Arena::piece_at(std::uint64_t offset) const {
  if (offset >= contiguous_bytes_) return overflow_.piece_at(offset);
  return {base_ + offset, image().size() - offset};
}

void Arena::reserve_guard(std::uint64_t min_bytes) {
  ArenaMemory memory = owner_->grow(index_, std::max(min_bytes, header().high_water_bytes) + arena_guard_bytes);
  memory.bytes = memory.bytes.first(memory.bytes.size() - arena_guard_bytes);
  attach(*owner_, memory);
}

void Arena::notify_observer(WriteEvent event, const void* address, std::size_t bytes) const noexcept {
  const detail::SavedErrno saved;
  if (bytes != 0 && contains(address)) observer_->on_write_event(*this, event, offset_of(address), bytes);
}

// The write barrier.

[[gnu::noinline]] void Arena::before_write(void* address, std::size_t bytes) {
  if (!try_save(address, (reinterpret_cast<std::uintptr_t>(address) % 16 + bytes + 15) / 16))
    before_other_write(address, bytes);
}

[[gnu::noinline]] void Arena::before_other_write(void* address, std::size_t bytes) {
  notify(WriteEvent::declare, address, bytes);
  if (distance_to(address) >= fresh_begin_) return note_fresh_write(address, bytes);
  if (mode_ == Mode::query && bytes != 0) detail::trap(TrapKind::misuse, query_wrote);
  if (!save_other(address, bytes)) trap_full_log();
}

void Arena::preserve(const void* address, std::size_t bytes) {
  if (mode_ == Mode::sealed) return;
  const detail::Uninterruptible section;
  notify(WriteEvent::preserve, address, bytes);
  if (!save(address, bytes)) trap_full_log();
}

/// Does the work of before_write(), but tells no observer and does not throw. Returns false if the log is full.
[[gnu::noinline]] bool Arena::save(const void* address, std::size_t bytes) {
  return try_save(address, (reinterpret_cast<std::uintptr_t>(address) % 16 + bytes + 15) / 16) ||
         save_other(address, bytes);
}

[[gnu::noinline]] bool Arena::save_other(const void* address, std::size_t bytes, bool is_zeros) {
  std::uint64_t begin = distance_to(address);
  if (begin >= fresh_begin_) note_fresh_write(address, bytes);
  // Save the unit around an empty range, as the fast path does. Both paths must use the same space in the log.
  if (begin >= fresh_begin_ || begin + bytes <= body_begin_ || begin % 16 + bytes == 0) return true;
  std::uint64_t end = begin + bytes;
  if (log_.saves_chunks() && !is_zeros) {
    begin -= begin % UndoLog::chunk_bytes;
    end += -end % UndoLog::chunk_bytes;
  }
  begin = std::max(begin, body_begin_);
  end = std::min(end, fresh_begin_);
  if (owner_->watches_writes && mode_ != Mode::query) {
    const detail::SavedErrno saved;
    owner_->before_change(index_, begin, end);
  }
  return log_.save(is_zeros ? nullptr : base_, begin, end);
}

/// Shortens the unwritten end of a large fresh block. Ignores other addresses.
inline void Arena::note_fresh_write(const void* address, std::size_t bytes) {
  if (unwritten_.empty()) return;
  const std::uint64_t offset = offset_of(address);
  const auto gap = std::ranges::upper_bound(unwritten_, offset, {}, &Unwritten::end);
  if (gap != unwritten_.end()) gap->begin = std::clamp((offset + bytes + 15) / 16 * 16, gap->begin, gap->end);
}

void Arena::trap_full_log() const {
  detail::trap(TrapKind::write_budget, "handler_write_bytes", log_.budget_bytes());
}

void Arena::note_full_log() const {
  detail::note_trap(TrapKind::write_budget, "handler_write_bytes", log_.budget_bytes());
}

// Padding.

void Arena::note_padded(const void* first, std::size_t count, ClearPadding clear) noexcept {
  if (count == 0 || mode_ == Mode::query || mode_ == Mode::sealed || !contains(first)) return;
  needs_finish_ = true;
  add_padding_note({offset_of(first), count, clear});
}

void Arena::forget_padded(BlockRef ref, std::uint32_t bytes) noexcept {
  if (!padding_notes_.empty() && !ref.is_null()) add_padding_note({ref.offset(), block_bytes_for(bytes), nullptr});
}

/// Removes duplicates before the list grows, so that its size depends on the number of objects and not of writes.
void Arena::add_padding_note(const PaddingNote& note) {
  if (padding_notes_.size() == padding_notes_.capacity()) [[unlikely]] {
    const detail::SavedErrno saved;
    drop_forgotten_notes();
    // Of two notes with the same start and type, keep the one with more objects.
    const auto place = [](const PaddingNote& each) {
      return std::pair(each.offset, std::bit_cast<std::uintptr_t>(each.clear));
    };
    std::ranges::sort(padding_notes_, {}, [&](const PaddingNote& each) { return std::pair(place(each), ~each.count); });
    padding_notes_.erase(std::ranges::unique(padding_notes_, {}, place).begin(), padding_notes_.end());
    padding_notes_.reserve(std::max<std::size_t>(std::bit_ceil(2 * padding_notes_.size()), 256));
  }
  padding_notes_.push_back(note);
}

/// Applies and removes the calls of forget_padded(). Two blocks are either the same or disjoint.
void Arena::drop_forgotten_notes() {
  for (std::size_t i = 0; i != padding_notes_.size(); ++i) padding_notes_[i].order = i;
  const auto freed =
      std::ranges::partition(padding_notes_, [](const PaddingNote& each) { return each.clear != nullptr; });
  if (freed.empty()) return;
  std::ranges::sort(freed, {}, [](const PaddingNote& each) { return std::pair(each.offset, each.order); });
  const auto was_freed = [&](const PaddingNote& written) {
    const auto next = std::ranges::upper_bound(freed, written.offset, {}, &PaddingNote::offset);
    return next != freed.begin() && written.offset - next[-1].offset < next[-1].count && next[-1].order > written.order;
  };
  padding_notes_.erase(std::remove_if(padding_notes_.begin(), freed.begin(), was_freed), padding_notes_.end());
}

void Arena::clear_noted_padding() {
  drop_forgotten_notes();
  for (const PaddingNote& note : padding_notes_) note.clear(at_offset(note.offset), note.count);
  padding_notes_.clear();
}

// Commit and rollback.

[[gnu::noinline]] void Arena::finish_other() {
  needs_finish_ = false;
  for (const Outgrown& block : outgrown_) check_unchanged(block);
  clear_noted_padding();
}

inline void Arena::add_to_hash(std::uint64_t page, HashSum change) {
  add_change(pages_[page], *sum_, to_digest(change));
}

template <bool copies>
[[gnu::always_inline]] inline void Arena::hash_entry(const UndoLog::Entry& entry, std::byte* copy) {
  log_.forget(entry);
  const std::uint64_t offset = entry.offset();
  const Digest change = change_of_terms<copies>(entry, base_ + offset, nh_key_bytes() + offset % page_bytes, copy);
  add_change(pages_[entry.offset() / page_bytes], *sum_, change);
}

/// Replaces the terms of the saved units in the arena's hash. The log must have entries, and none of zeros. The caller
/// must clear it.
template <bool copies>
[[gnu::noinline]] std::byte* Arena::hash_log(std::byte* copy) {
  const UndoLog::Entry* entry = log_.first_entry();
  do {
    hash_entry<copies>(*entry, copy);
    if constexpr (copies) copy += entry->length;
    entry = reinterpret_cast<const UndoLog::Entry*>(entry->old() + entry->length);
  } while (reinterpret_cast<const std::byte*>(entry) != std::to_address(log_.contents().end()));
  return copies ? copy : nullptr;
}
template std::byte* Arena::hash_log<false>(std::byte*);
template std::byte* Arena::hash_log<true>(std::byte*);

/// A long handler that fills fresh memory pushes its earlier writes out of the cache, so this loop loads them ahead.
[[gnu::noinline]] void Arena::hash_long_log() {
  constexpr std::size_t lead_entries = 12;
  const auto* const end = reinterpret_cast<const UndoLog::Entry*>(std::to_address(log_.contents().end()));
  const auto next = [](const UndoLog::Entry* entry) {
    return reinterpret_cast<const UndoLog::Entry*>(entry->old() + entry->length);
  };

  const UndoLog::Entry* ahead = log_.first_entry();
  for (std::size_t i = 0; i != lead_entries && ahead != end; ++i) ahead = next(ahead);

  for (const UndoLog::Entry* entry = log_.first_entry(); entry != end; entry = next(entry)) {
    if (ahead != end) {
      const std::byte* const units = base_ + ahead->offset();
      prefetch_line(units);
      prefetch_line(units + ahead->length / 2);
      prefetch_line(units + ahead->length - 1);
      prefetch_line(&pages_[ahead->offset() / page_bytes]);
      log_.prefetch_bits(*ahead);
      ahead = next(ahead);
    }
    hash_entry<false>(*entry, nullptr);
  }
}

[[gnu::noinline]] void Arena::hash_log_with_zeros() {
  log_.for_each([this](const UndoLog::Entry& entry) {
    const std::uint64_t offset = entry.offset();
    hash_former_zeros(offset, offset + entry.bytes());
    if (entry.is_zeros()) return log_.forget_zeros(entry);
    add_to_hash(offset / page_bytes, -page_sum({entry.old(), entry.bytes()}, offset % page_bytes));
    log_.forget(entry);
  });
}

[[gnu::noinline]] void Arena::hash_former_zeros(std::uint64_t begin, std::uint64_t end) {
  while (begin < end) {
    const std::uint64_t bytes = std::min(end - begin, page_bytes - begin % page_bytes);
    add_to_hash(begin / page_bytes, page_sum({base_ + begin, bytes}, begin % page_bytes));
    begin += bytes;
  }
}

[[gnu::noinline]] void Arena::commit_unlogged() {
  constexpr std::size_t long_log_bytes = 16U << 10U;
  if (!overflow_.empty()) absorb_overflow();
  if (log_.has_zeros()) {
    hash_log_with_zeros();
  } else if (log_.contents().size() > long_log_bytes) {
    hash_long_log();
  } else if (log_.has_entries()) {
    hash_log<false>(nullptr);
  }
  log_.clear();
  for_each_fresh([this](std::uint64_t begin, std::uint64_t end) { hash_former_zeros(begin, end); });
  if (has_disposals()) run_disposals();
  end_allocations();
}

/// Makes the arena contiguous again, by growing its memory and copying in the blocks that did not fit.
[[gnu::noinline]] void Arena::absorb_overflow() {
  constexpr std::size_t chunk_bytes = 2 << 20;  // One huge page.
  const std::uint64_t overflow_begin = contiguous_bytes_;
  attach(*owner_, owner_->grow(index_, header().high_water_bytes));
  for_each_fresh([&](std::uint64_t begin, std::uint64_t end) {
    for (begin = std::max(begin, overflow_begin); begin < end;) {
      const std::span<std::byte> piece = overflow_.piece_at(begin);
      const std::size_t to_boundary = chunk_bytes - reinterpret_cast<std::uintptr_t>(piece.data()) % chunk_bytes;
      const std::size_t bytes = std::min({piece.size(), end - begin, to_boundary});
      for (std::size_t at = 0; at < bytes; at += page_bytes) {
        const std::size_t count = std::min(bytes - at, page_bytes);
        if (std::memcmp(&piece[at], zero_page, count) != 0) std::memcpy(base_ + begin + at, &piece[at], count);
      }
      // Free the pages now, so that a large block is not resident twice.
      if (bytes == chunk_bytes) ::madvise(piece.data(), bytes, MADV_DONTNEED);
      begin += bytes;
    }
  });
  overflow_.clear();
}

/// Runs the calls that dispose_at_commit() postponed, newest first.
[[gnu::noinline]] void Arena::run_disposals() {
  const CurrentArena current(*this);
  const Mode mode = std::exchange(mode_, Mode::disposal);
  log_.refund();
  unwatched_bytes_ = 0;  // Sends each block to dispose_block().
  fresh_begin_ = header().high_water_bytes;
  log_.cover(fresh_begin_);
  for (; has_disposals(); disposals_.pop_back()) disposals_.back().dispose(disposals_.back().object);
  mode_ = mode;
}

inline void Arena::end_allocations() {
  has_used_allocator_ = false;
  unwritten_.clear();
  if (outgrown_count_ == 0) return;
  std::ranges::fill(outgrown_, Outgrown{});
  outgrown_count_ = 0;
}

void Arena::undo() {
  if (mode_ != Mode::handler) [[unlikely]] {  // A null dereference has skipped the destructor of a SealedArena.
    LOCKSTEP_ASSERT(mode_ == Mode::sealed, "a FinalStep or QueryStep must end before undo()");
    mode_ = Mode::handler;
  }
  padding_notes_.clear();
  std::copy_n(log_.root().data(), log_.root().size(), first_block_data());  // ranges::copy() is slower in g++ 12.
  log_.for_each([this](const UndoLog::Entry& entry) {
    if (entry.is_zeros()) {
      std::memset(base_ + entry.offset(), 0, entry.bytes());
      log_.forget_zeros(entry);
    } else {
      std::memcpy(base_ + entry.offset(), entry.old(), entry.bytes());
      log_.forget(entry);
    }
  });
  log_.clear();
  if (!has_used_allocator_) return;
  for_each_fresh([this](std::uint64_t begin, std::uint64_t end) {
    if (begin < contiguous_bytes_) std::memset(base_ + begin, 0, std::min(end, contiguous_bytes_) - begin);
  });
  owner_->used_bytes -= header().high_water_bytes - fresh_begin_;
  *header_ = old_header_;
  spare_bytes_ = 0;
  overflow_.clear();
  contiguous_bytes_ = memory_bytes_;
  publish();
  disposals_.clear();
  log_.refund();
  end_allocations();
}

FinalStep::FinalStep(Arena& arena, std::size_t root_bytes) : arena_(arena), current_(arena) {
  static_cast<void>(arena.begin_step(0));
  arena.body_begin_ += root_bytes;
  arena.unwatched_bytes_ -= std::min<std::uint64_t>(arena.unwatched_bytes_, root_bytes);
  arena.reserved_bytes_ = 0;
  arena.mode_ = Arena::Mode::final;
  arena.log_.set_unlimited(true);
}

FinalStep::~FinalStep() {
  arena_.clear_noted_padding();
  arena_.commit();
  arena_.log_.set_unlimited(false);
  arena_.mode_ = Arena::Mode::handler;
  static_cast<void>(arena_.begin_step(0));
}

QueryStep::QueryStep(Arena& arena) : arena_(arena), current_(arena), memory_bytes_(arena.contiguous_bytes_) {
  static_cast<void>(arena.begin_step(0));
  const std::uint64_t end = arena.fresh_begin_;
  header_.high_water_bytes = arena.contiguous_bytes_ = end;
  const std::uint64_t capacity_bytes =
      std::min(end + std::max(arena.capacity_bytes(), min_temporary_bytes), Arena::max_capacity_bytes);
  header_.capacity_pages = static_cast<std::uint32_t>((capacity_bytes + page_bytes - 1) / page_bytes);
  arena.header_ = &header_;
  arena.unwatched_bytes_ = arena.reserved_bytes_ = 0;
  arena.mode_ = Arena::Mode::query;
  arena.publish();
}

QueryStep::~QueryStep() {
  arena_.header_ = reinterpret_cast<ArenaHeader*>(arena_.base_);
  arena_.mode_ = Arena::Mode::handler;
  arena_.overflow_.clear();
  arena_.contiguous_bytes_ = memory_bytes_;
  arena_.end_allocations();
}

// The allocator.

/// Saves a reference of a free list. References in the header are restored with the header.
inline bool Arena::save_ref(const BlockRef& ref) {
  return distance_to(&ref) < body_begin_ || save(&ref, sizeof ref);
}

/// Reports to the WriteObserver each free-list node that the allocator may read for size class `list`.
void Arena::inspect_free_list(std::uint32_t list) const {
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

inline bool Arena::is_block(BlockRef ref, std::uint64_t bytes) const {
  return ref.offset() >= sizeof(ArenaHeader) && ref.offset() + bytes <= header().high_water_bytes;
}

/// Returns true if `ref` refers to a plausible free block of `bytes` that is not an anchor.
inline bool Arena::is_stacked(BlockRef ref, std::uint64_t bytes) const {
  return is_block(ref, bytes) && free_block(ref).is_plain(ref);
}

/// Finds the free blocks of a size class that is not small, and checks each node that the allocator may read. If a node
/// is corrupt, records a trap. Does not throw, because destructors and the executor also use the allocator.
inline Arena::FreeList Arena::find_free_list(std::uint32_t list) const {
  // The anchors are in ascending order of size. Checking that order also detects a cycle.
  BlockRef* position = &header_->anchors;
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

BlockRef Arena::allocate(std::uint32_t bytes, std::uint32_t written_bytes) {
  return allocate_inline(bytes, written_bytes);
}

[[gnu::noinline]] BlockRef Arena::allocate_other(std::uint32_t bytes, std::uint32_t written_bytes) {
  if (mode_ == Mode::sealed) [[unlikely]]
    detail::trap(TrapKind::misuse, "a hosted object may fill lockstep containers only in save(); use std containers");
  const std::uint32_t list = size_class(bytes);
  const std::uint64_t size = class_bytes(list);
  if (outgrown_count_ != 0) release_outgrown_for(list);
  if (is_observed_) inspect_free_list(list);
  const std::uint32_t saved_bytes = written_bytes != 0 && bytes <= large_block_bytes ? written_bytes : bytes;
  BlockRef ref;
  if (list >= small_classes) {
    if (const auto [position, anchor] = find_free_list(list); anchor != nullptr)
      ref = take_free_block(anchor->next.is_null() ? *position : anchor->next, saved_bytes);
  } else if (BlockRef& top = header_->small_blocks[list]; !top.is_null()) {
    if (is_stacked(top, size)) {
      ref = take_free_block(top, saved_bytes);
    } else {
      note_corrupt_free_list();
    }
  }
  if (ref.is_null()) ref = take_fresh_block(size);
  header_->allocated_bytes += size;
  header_->blocks += 1;
  // A block that is not large has been saved already. Saving it again only for an observer could use more of the log.
  bytes > large_block_bytes&& written_bytes != 0 ? before_write(at(ref), written_bytes)
                                                 : notify(WriteEvent::declare, at(ref), written_bytes);
  return ref;
}

/// Removes the block that `referrer` refers to from its free list, and saves its first `bytes`.
inline BlockRef Arena::take_free_block(BlockRef& referrer, std::uint32_t bytes) {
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

[[gnu::noinline]] BlockRef Arena::take_fresh_block(std::uint64_t bytes) {
  constexpr std::uint64_t sparse_block_bytes = 16U << 10U;
  const std::uint64_t offset = header().high_water_bytes;
  if (bytes > unused_bytes()) {
    if (mode_ == Mode::query)
      detail::trap(TrapKind::arena_exhausted, "temporary containers of a query",
                   (capacity_bytes() - fresh_begin_) / page_bytes * page_bytes);
    detail::trap(TrapKind::arena_exhausted, "arena_bytes", capacity_bytes());
  }
  if (mode_ == Mode::handler && owner_->used_bytes + bytes > owner_->limit_bytes)
    detail::trap(TrapKind::shard_full, "shard_memory_bytes", owner_->limit_bytes);
  if (mode_ != Mode::query) owner_->used_bytes += bytes;
  if (mode_ != Mode::query && bytes > sparse_block_bytes) {
    const detail::SavedErrno saved;
    unwritten_.push_back({offset, offset + bytes});
  }
  if (offset + bytes > contiguous_bytes_) {
    const detail::SavedErrno saved;
    contiguous_bytes_ = std::min(contiguous_bytes_, offset);
    overflow_.append(offset, bytes);
    publish();
  }
  header_->high_water_bytes = offset + bytes;
  return ref_at(offset);
}

void Arena::free(BlockRef ref, std::uint32_t bytes) noexcept {
  free_inline(ref, bytes, bytes);
}

[[gnu::noinline]] void Arena::free_other(BlockRef ref, std::uint32_t bytes, std::uint32_t used_bytes) noexcept {
  if (ref.is_null()) return;
  use_allocator();
  const std::uint32_t list = size_class(bytes);
  LOCKSTEP_ASSERT(is_block(ref, class_bytes(list)), "a freed block must belong to the current arena");
  const bool is_fresh = ref.offset() >= fresh_begin_;
  if (!is_fresh && mode_ == Mode::query) return detail::note_trap(TrapKind::misuse, query_wrote);
  if (is_observed_) [[unlikely]] {
    inspect_free_list(list);
    notify(WriteEvent::inspect, at(ref), class_bytes(list));
  }
  if (mode_ == Mode::disposal) [[unlikely]]
    return dispose_block(ref, list, whole_units(bytes));
  // Freeing a block copies it to the undo log, so a large block is normally freed at commit instead. Free it now only
  // if the handler may need the space (the arena is over half full) and the arena is too small to overflow the log.
  if (bytes > large_block_bytes && !is_fresh &&
      (header().high_water_bytes <= capacity_bytes() / 2 || can_fill_log() || mode_ == Mode::final)) {
    notify(WriteEvent::release, at(ref), bytes);
    const SizedBlock block{ref, bytes};
    return dispose_at_commit(std::as_bytes(std::span(&block, 1)), free_sized_block);
  }
  if (!is_fresh) discarded_bytes_ += bytes + free_overhead_bytes;
  if (!push_free_block(ref, list, whole_units(used_bytes))) note_full_log();
}

/// Zeroes a block and adds it to its free list. Returns false if the undo log is full.
[[gnu::always_inline]] inline bool Arena::push_free_block(BlockRef ref, std::uint32_t list, std::size_t used_bytes) {
  const FreeList found = list < small_classes ? FreeList{&header_->small_blocks[list]} : find_free_list(list);
  if (found.position == nullptr) return true;
  BlockRef& referrer = found.anchor == nullptr ? *found.position : found.anchor->next;
  FreeBlock& block = free_block(ref);
  if (!save(&block, used_bytes) || !save_ref(referrer)) return false;
  std::memset(static_cast<void*>(&block), 0, used_bytes);
  const bool is_anchor = list >= small_classes && found.anchor == nullptr;
  block = is_anchor ? FreeBlock{.next_anchor = referrer, .size_class = list} : FreeBlock{.next = referrer};
  referrer = ref;
  if (is_observed_) [[unlikely]] {
    notify(WriteEvent::release, &referrer, sizeof referrer);
    notify(WriteEvent::release, &block, used_bytes);
  }
  header_->allocated_bytes -= class_bytes(list);
  header_->blocks -= 1;
  return true;
}

/// Frees a block during commit(). Only its start goes through the undo log, so that even the smallest log fits.
[[gnu::noinline]] void Arena::dispose_block(BlockRef ref, std::uint32_t list, std::size_t used_bytes) {
  const auto hash_logged_writes = [this] {
    if (log_.has_entries()) hash_log<false>(nullptr);
    log_.clear();
  };
  hash_logged_writes();  // A destructor may have written to the block.
  const std::size_t logged_bytes = std::min<std::size_t>(used_bytes, 1024);
  const std::uint64_t end = ref.offset() + used_bytes;
  for (std::uint64_t begin = ref.offset() + logged_bytes; begin < end; begin += page_bytes - begin % page_bytes) {
    const std::span piece(base_ + begin, std::min(end - begin, page_bytes - begin % page_bytes));
    if (std::memcmp(piece.data(), zero_page, piece.size()) == 0) continue;
    if (owner_->watches_writes) owner_->before_change(index_, begin, begin + piece.size());
    add_to_hash(begin / page_bytes, -page_sum(piece, begin % page_bytes));
    std::memset(piece.data(), 0, piece.size());
  }
  notify(WriteEvent::release, at(ref), used_bytes);
  const bool has_fit = push_free_block(ref, list, logged_bytes);
  LOCKSTEP_ASSERT(has_fit, "the start of a block must fit in the undo log");
  hash_logged_writes();
}

void Arena::free_outgrown(BlockRef ref, std::uint32_t bytes) noexcept {
  if (mode_ != Mode::handler) return free(ref, bytes);
  needs_finish_ = true;
  if (outgrown_count_ == 0) {
    dispose_at_commit({}, [](const void*) {
      for (const Outgrown& block : current().outgrown_) current().free(block.ref, block.bytes);
    });
  }
  Outgrown& slot = outgrown_[outgrown_count_++ % std::size(outgrown_)];
  release(slot);
  notify(WriteEvent::inspect, at(ref), bytes);
  notify(WriteEvent::release, at(ref), bytes);
  slot = {ref, bytes, xxh3_64({at(ref), bytes})};
}

std::uint64_t Arena::outgrown_bytes() const {
  std::uint64_t total = 0;
  for (const Outgrown& block : outgrown_) total += block.ref.is_null() ? 0 : block_bytes_for(block.bytes);
  return total;
}

void Arena::check_unchanged(const Outgrown& block) const {
  if (!block.ref.is_null() && xxh3_64({at(block.ref), block.bytes}) != block.hash)
    detail::note_trap(TrapKind::misuse, "the handler wrote through a reference after its Vector or Ring grew");
}

/// Frees the block that a container used before it grew, without waiting for the handler to commit.
void Arena::release(Outgrown& block) {
  check_unchanged(block);
  free(block.ref, block.bytes);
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

void Arena::note_spare_capacity(const void* container, std::uint64_t bytes) noexcept {
  if (mode_ == Mode::query || !contains(container)) return;
  use_allocator();
  spare_bytes_ = std::max(spare_bytes_, static_cast<std::int64_t>(bytes));
}

void Arena::request_compaction() noexcept {
  use_allocator();
  spare_bytes_ = compaction_request;
}

bool Arena::should_shrink_to(std::uint64_t bytes) const {
  return mode_ == Mode::handler && header().high_water_bytes > 4 * std::uint64_t{min_reclaimed_bytes} &&
         bytes <= unused_bytes() && owner_->used_bytes + bytes <= owner_->limit_bytes;
}

void Arena::dispose_at_commit(std::span<const std::byte> object, void (*dispose)(const void*)) noexcept {
  use_allocator();
  if (!log_.charge(sizeof(Disposal))) return note_full_log();
  const detail::SavedErrno saved;
  Disposal& disposal = disposals_.emplace_back();
  std::ranges::copy(object, disposal.object);
  disposal.dispose = dispose;
}

}  // namespace lockstep
