// SPDX-License-Identifier: Apache-2.0
#include "runtime/executor/maintenance/page_collapser.hpp"

#include <cerrno>
#include <cstring>

#include "base/log.hpp"
#include "runtime/memory/region.hpp"

namespace lockstep {

PageCollapser::PageCollapser(ActorStore& store) : store_(store) {
  for (const std::uint32_t shard : store.owned()) {
    const ShardMemory& memory = store.shard(shard).memory;
    bool borrows = false;
    for (std::uint32_t index = 0; index < memory.arena_count(); ++index) {
      borrows = borrows || memory.buffer_of(index).is_borrowed();
      if (memory.buffer_of(index).collapsible_pages() != 0) pending_.push_back({shard, memory.owner_of(index)});
    }
    if (borrows) borrowing_shards_.push_back(shard);
  }
  // The kernel would collapse pages even if the operator has disabled huge pages.
  if (!pending_.empty() && !transparent_huge_pages_enabled()) pending_.clear();
}

bool PageCollapser::step() {
  constexpr int max_attempts = 4;
  constexpr std::uint64_t page_mib = GrowingBuffer::huge_page_bytes >> 20U;
  if (pending_.empty()) return move_small_arenas();
  const ShardMemory& memory = store_.shard(pending_.back().shard).memory;
  const std::uint32_t index = memory.find(pending_.back().actor);
  if (index != ShardMemory::none && next_page_ < memory.buffer_of(index).collapsible_pages()) {
    const int error = memory.buffer_of(index).collapse(next_page_);
    attempts_ += 1;
    if (error == EAGAIN && attempts_ < max_attempts) return true;
    if (error == 0) {
      collapsed_pages_ += 1;
    } else {
      failed_pages_ += 1;
      last_error_ = error;
    }
    attempts_ = 0;
    next_page_ += 1;
    return true;
  }
  pending_.pop_back();
  next_page_ = 0;
  if (!pending_.empty()) return true;
  if (failed_pages_ == 0) {
    log(LogLevel::info, "memory", "moved {} MiB of upgraded state to huge pages", collapsed_pages_ * page_mib);
  } else {
    log(LogLevel::warning, "memory",
        "cannot move {} MiB of upgraded state to huge pages: {}; restart the node if it has become slower",
        failed_pages_ * page_mib, strerrordesc_np(last_error_));
  }
  return true;
}

bool PageCollapser::move_small_arenas() {
  constexpr std::size_t step_bytes = 256U << 10U;
  constexpr std::size_t visit_cost_bytes = 32;
  if (borrowing_shards_.empty()) return false;
  for (std::size_t bytes = 0; bytes < step_bytes && !borrowing_shards_.empty(); bytes += visit_cost_bytes) {
    ShardMemory& memory = store_.shard(borrowing_shards_.back()).memory;
    if (next_arena_ >= memory.arena_count()) {
      // A pass misses an arena that takes the number of a stopped actor, so the last pass must find nothing.
      if (!has_moved_in_pass_) borrowing_shards_.pop_back();
      has_moved_in_pass_ = false;
      next_arena_ = 0;
      continue;
    }
    if (memory.buffer_of(next_arena_).is_borrowed()) {
      memory.end_borrowing(next_arena_);
      bytes += memory.image(next_arena_).size();
      has_moved_in_pass_ = true;
    }
    next_arena_ += 1;
  }
  return true;
}

}  // namespace lockstep
