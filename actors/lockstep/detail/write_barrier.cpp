// SPDX-License-Identifier: Apache-2.0
#include "lockstep/detail/write_barrier.hpp"

#include <algorithm>
#include <bit>
#include <cstring>

#include "lockstep/detail/arena.hpp"

namespace lockstep {

/// A cleanup call that is postponed until commit(). The object to clean up follows this struct in the undo log.
struct alignas(16) WriteBarrier::Disposal {
  Disposal* previous;
  Arena* arena;
  void (*dispose)(const void*);
};

WriteBarrier::WriteBarrier(std::span<std::byte> log)
    : top_(log.data()), begin_(log.data()), end_(log.data() + log.size()), exact_end_(begin_ + budget_bytes() / 8) {
  LOCKSTEP_ASSERT(log.size() >= min_log_bytes && log.size() < std::size_t{1} << 32 &&
                      reinterpret_cast<std::uintptr_t>(log.data()) % 16 == 0,
                  "undo log must be 16-byte aligned, at least 4 KiB and smaller than 4 GiB");
}

const std::byte** WriteBarrier::chunk_slot(const std::byte* chunk) {
  if (saved_chunks_.empty()) {
    const std::size_t slots = std::bit_ceil(2 * budget_bytes() / chunk_bytes);
    std::byte* const memory = append({0, static_cast<std::uint32_t>(slots * sizeof chunk / 16), 0, Kind::scratch});
    if (memory == nullptr) return nullptr;
    saved_chunks_ = {new (memory) const std::byte*[slots](), slots};
    exact_end_ = begin_;
  }
  const std::size_t hash = reinterpret_cast<std::uintptr_t>(chunk) / chunk_bytes * 0x9E3779B97F4A7C15ULL >> 32;
  for (std::size_t probe = 0; probe < saved_chunks_.size(); ++probe) {
    const std::byte*& slot = saved_chunks_[(hash + probe) & (saved_chunks_.size() - 1)];
    if (slot == chunk || slot == nullptr) return &slot;
  }
  return nullptr;
}

bool WriteBarrier::add_disposal(Arena& arena, std::span<const std::byte> object, void (*dispose)(const void*)) {
  const auto size = static_cast<std::uint32_t>((sizeof(Disposal) + object.size() + 15) / 16);
  std::byte* const payload = append({0, size, 0, Kind::scratch});
  if (payload == nullptr) return false;
  last_disposal_ = new (payload) Disposal{last_disposal_, &arena, dispose};
  std::ranges::copy(object, payload + sizeof(Disposal));
  return true;
}

/// Runs the cleanup calls that add_disposal() postponed until commit. Their writes are not saved for undo.
void WriteBarrier::run_disposals() {
  Arena* const newest = arena_;
  for (const Disposal* disposal = last_disposal_; disposal != nullptr; disposal = disposal->previous) {
    arena_ = disposal->arena;
    arena_->undo_limit_ = 0;
    const CurrentArena current(*arena_);
    disposal->dispose(disposal + 1);
  }
  arena_ = newest;
}

void WriteBarrier::raise(TrapKind kind) {
  detail::trap(kind, "handler_write_bytes", budget_bytes());
}

void WriteBarrier::record_trap(TrapKind kind) {
  detail::note_trap(kind, "handler_write_bytes", budget_bytes());
}

void WriteBarrier::commit() {
  if (last_disposal_ != nullptr) run_disposals();
  end_step();
}

void WriteBarrier::undo() {
  LOCKSTEP_ASSERT(arena_ == nullptr || !arena_->is_final(), "undo() must not be called while undo logging is disabled");
  Arena* arena = arena_;
  while (top_ != begin_) {
    const Trailer& entry = *std::launder(reinterpret_cast<const Trailer*>(top_ - sizeof(Trailer)));
    const std::byte* const payload = top_ - sizeof(Trailer) - (std::size_t{entry.payload} << 4);
    switch (entry.kind) {
      case Kind::write:
        std::memcpy(arena->at({entry.at}), payload, std::size_t{entry.payload} << 4);
        break;
      case Kind::zero:
        std::memset(arena->at({entry.at}), 0, std::size_t{entry.zeros} << 4);
        break;
      case Kind::scratch:
        break;
      case Kind::enter: {
        const Enter& joined = *std::launder(reinterpret_cast<const Enter*>(payload));
        arena->forget_outgrown();
        arena->undo_growth(joined.high_water_bytes);
        arena->mutable_header().allocated_bytes = joined.allocated_bytes;
        arena->mutable_header().blocks = joined.blocks;
        arena = joined.previous;
        break;
      }
    }
    top_ -= sizeof(Trailer) + (std::size_t{entry.payload} << 4);
  }
  end_step();
}

void WriteBarrier::undo_query(Arena& arena) {
  arena_ = &arena;  // undo() needs the arena, and a query does not call enter() to set it.
  undo();
  arena_ = nullptr;
}

void WriteBarrier::end_step() {
  for (const Enter* enter = last_enter_; enter != nullptr; enter = enter->previous_enter) {
    arena_->leave_step();
    arena_ = enter->previous;
  }
  top_ = begin_;
  last_enter_ = nullptr;
  last_disposal_ = nullptr;
  discarded_bytes_ = 0;
  exact_end_ = begin_ + budget_bytes() / 8;
  saved_chunks_ = {};
  first_ = last_ = reused_ = {};
}

}  // namespace lockstep
