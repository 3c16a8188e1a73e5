// SPDX-License-Identifier: Apache-2.0
#include "lockstep/detail/arena.hpp"

#include <algorithm>
#include <cstring>
#include <new>

#include "actors/src/memory/quarantine.hpp"

namespace lockstep {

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

[[gnu::noinline]] void Arena::finish_other() {
  if (Quarantine* const quarantine = Quarantine::of(*this)) quarantine->end();

  set_needs_finish(false);
  check_outgrown();
  clear_noted_padding();
}

[[gnu::noinline]] void Arena::commit_unlogged() {
  if (has_overflow()) absorb_overflow();

  hash().add_log(base(), undo_log());
  undo_log().clear();
  for_each_fresh([this](std::uint64_t begin, std::uint64_t end) { hash().add_former_zeros(base(), begin, end); });

  if (has_disposals()) {
    const CurrentArena current(*this);
    run_disposals();
  }
  end_allocations();
}

/// Makes the arena contiguous again, by growing its memory and copying in the blocks that did not fit.
[[gnu::noinline]] void Arena::absorb_overflow() {
  const std::uint64_t overflow_begin = contiguous_bytes();
  attach(owner(), owner().grow(index(), header().high_water_bytes));

  for_each_fresh(
      [&](std::uint64_t begin, std::uint64_t end) { move_from_overflow(std::max(begin, overflow_begin), end); });
  drop_overflow(contiguous_bytes());
}

[[gnu::flatten]] void Arena::undo() {
  if (mode() != Mode::handler) [[unlikely]] {  // A null dereference has skipped the destructor of a SealedArena.
    LOCKSTEP_ASSERT(mode() == Mode::sealed, "a FinalStep or QueryStep must end before undo()");
    set_mode(Mode::handler);
  }

  restore_saved();
  if (has_used_allocator()) undo_allocations();
}

FinalStep::FinalStep(Arena& arena, std::size_t root_bytes) : arena_(arena), current_(arena) {
  static_cast<void>(arena.begin_step(0));
  arena.body_begin_ += root_bytes;
  arena.unwatched_bytes_ -= std::min<std::uint64_t>(arena.unwatched_bytes_, root_bytes);
  arena.reserve_capacity(0);
  arena.mode_ = WriteBarrier::Mode::final;
  arena.log_.set_unlimited(true);
}

FinalStep::~FinalStep() {
  arena_.clear_noted_padding();
  arena_.commit();
  arena_.log_.set_unlimited(false);
  arena_.mode_ = WriteBarrier::Mode::handler;
  static_cast<void>(arena_.begin_step(0));
}

QueryStep::QueryStep(Arena& arena) : arena_(arena), current_(arena), memory_bytes_(arena.contiguous_bytes()) {
  static_cast<void>(arena.begin_step(0));
  arena.unwatched_bytes_ = 0;
  arena.reserve_capacity(0);
  arena.mode_ = WriteBarrier::Mode::query;

  const std::uint64_t end = arena.fresh_begin_;
  const std::uint64_t capacity_bytes =
      std::min(end + std::max(arena.capacity_bytes(), min_temporary_bytes), Arena::max_capacity_bytes);
  header_.high_water_bytes = end;
  header_.capacity_pages = static_cast<std::uint32_t>((capacity_bytes + page_bytes - 1) / page_bytes);
  arena.replace_header(header_);
}

QueryStep::~QueryStep() {
  arena_.restore_header();
  arena_.mode_ = WriteBarrier::Mode::handler;
  arena_.drop_overflow(memory_bytes_);
  arena_.end_allocations();
}

}  // namespace lockstep
