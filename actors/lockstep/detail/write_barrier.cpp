// SPDX-License-Identifier: Apache-2.0
#include "lockstep/detail/write_barrier.hpp"

#include <cstring>

#include "lockstep/detail/arena.hpp"

namespace lockstep {

struct WriteBarrier::DeferredFree {
  DeferredFree* previous_deferred;
  Arena* arena;
};

WriteBarrier::WriteBarrier(std::span<std::byte> log)
    : top_(log.data()), begin_(log.data()), end_(log.data() + log.size()) {
  LOCKSTEP_ASSERT(log.size() >= min_log_bytes && log.size() < std::size_t{1} << 32 &&
                      reinterpret_cast<std::uintptr_t>(log.data()) % 16 == 0,
                  "undo log must be 16-byte aligned, at least 4 KiB and smaller than 4 GiB");
}

bool WriteBarrier::defer_free(Arena& arena, Trailer block) {
  block.kind = Kind::deferred;
  block.payload = sizeof(DeferredFree) / 16;
  std::byte* const payload = append(block);
  if (payload == nullptr) return false;
  last_deferred_ = new (payload) DeferredFree{last_deferred_, &arena};
  return true;
}

void WriteBarrier::raise(TrapKind kind) {
  detail::trap(kind, "handler_write_bytes", budget_bytes());
}

void WriteBarrier::record_trap(TrapKind kind) {
  detail::note_trap(kind, "handler_write_bytes", budget_bytes());
}

void WriteBarrier::commit() {
  for (const DeferredFree* deferred = last_deferred_; deferred != nullptr; deferred = deferred->previous_deferred) {
    static_assert(sizeof(DeferredFree) == 16, "DeferredFree must be 16 bytes so that its Trailer directly follows it");
    const Trailer& block = *std::launder(reinterpret_cast<const Trailer*>(deferred + 1));
    deferred->arena->push_free_block(block);
  }
  end_step();
}

void WriteBarrier::undo() {
  LOCKSTEP_ASSERT(arena_ == nullptr || !arena_->is_final(), "writes that bypass the undo log cannot be undone");
  Arena* arena = arena_;
  while (top_ != begin_) {
    const Trailer& entry = *std::launder(reinterpret_cast<const Trailer*>(top_ - sizeof(Trailer)));
    const std::byte* const payload = top_ - sizeof(Trailer) - (std::size_t{entry.payload} << 4);
    switch (entry.kind) {
      case Kind::write:
        std::memcpy(arena->at({entry.at}), payload, std::size_t{entry.payload} << 4);
        break;
      case Kind::pop:
        arena->undo_pop(entry);
        break;
      case Kind::push:
        arena->undo_push(entry, payload);
        break;
      case Kind::deferred:
        break;
      case Kind::enter: {
        const Enter& joined = *std::launder(reinterpret_cast<const Enter*>(payload));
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

void WriteBarrier::end_step() {
  for (const Enter* enter = last_enter_; enter != nullptr; enter = enter->previous_enter) {
    arena_->leave_step();
    arena_ = enter->previous;
  }
  top_ = begin_;
  last_enter_ = nullptr;
  last_deferred_ = nullptr;
  first_ = last_ = {};
}

}  // namespace lockstep
