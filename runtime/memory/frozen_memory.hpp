// SPDX-License-Identifier: Apache-2.0
#pragma once

/// FrozenMemory reads the arenas of a ShardMemory as they were at a checkpoint, while handlers continue to run. It
/// returns each page once, in order of arena and page.
///
/// This is copy-on-write: if a page is about to change and has not been read yet, the affected lines of 64 bytes are
/// copied first. Small writes are often spread over all pages of a table, so copies of whole pages would soon equal the
/// table in size. A small arena is copied whole, while its handler has it in the cache. If an arena is deleted before
/// it has been read, this object takes over its buffer.
///
/// Deleting an arena changes the number of another. In this class, `index` is an arena's current number and `rank` is
/// its number at the checkpoint. Executor thread only.

#include <array>
#include <cstddef>
#include <cstdint>
#include <map>
#include <memory_resource>
#include <span>
#include <utility>

#include "runtime/memory/shard_memory.hpp"

namespace lockstep {

/// The memory for the copies. The shards of an executor share one pool.
struct CopyPool {
  std::uint64_t used_bytes = 0;
  alignas(16) std::array<std::byte, page_bytes> page;  ///< Holds the result of FrozenMemory::peek() for a changed page.
  std::pmr::unsynchronized_pool_resource memory{{.max_blocks_per_chunk = 0, .largest_required_pool_block = page_bytes}};
};

class FrozenMemory final : private MemoryObserver {
 public:
  /// Starts a copy-on-write view of the current contents of `memory`, whose hashes must be up to date (call digest()
  /// first). Copies are allocated from `pool`. Both arguments must outlive this object.
  FrozenMemory(ShardMemory& memory, CopyPool& pool);
  ~FrozenMemory();
  FrozenMemory(const FrozenMemory&) = delete;
  FrozenMemory& operator=(const FrozenMemory&) = delete;

  [[nodiscard]] bool done() const { return rank() == arena_count_; }
  /// Returns the number that the arena being read had when the snapshot began. Its current number may differ, because
  /// deleting an arena gives that arena's number to the last one.
  [[nodiscard]] std::uint32_t rank() const { return next_.first; }
  /// Returns the number of bytes that remain in the arena being read.
  [[nodiscard]] std::uint64_t left_bytes() const { return image_of(rank()).size() - next_.second * page_bytes; }
  /// Returns the next page, which is valid until the next peek(), pop() or handler. The last page of an arena may be
  /// short.
  [[nodiscard]] std::span<const std::byte> peek() const;
  void pop();

 private:
  using PageId = std::pair<std::uint32_t, std::uint64_t>;  // Arena index when the snapshot began, and page number.
  static constexpr std::uint32_t no_rank = UINT32_MAX;
  static constexpr std::uint64_t line_bytes = page_bytes / 64;
  static constexpr std::uint64_t max_whole_bytes = 512;

  /// The old contents of one line of a page.
  struct SavedLine {
    SavedLine* next;
    std::uint64_t number;
    std::array<std::byte, line_bytes> bytes;
  };
  struct ChangedPage {
    std::uint64_t numbers;  ///< Bit i is set if line i is saved.
    SavedLine* lines;
  };
  /// If is_whole(), the old image follows this struct, and `pages` is unused.
  struct ChangedArena {
    std::uint64_t image_bytes = 0;  ///< When the snapshot began.
    GrowingArray<ChangedPage> pages = {};

    [[nodiscard]] bool is_whole() const { return image_bytes <= max_whole_bytes; }
    [[nodiscard]] std::byte* whole() { return reinterpret_cast<std::byte*>(this + 1); }
    [[nodiscard]] static std::size_t size_for(std::uint64_t bytes) {
      return sizeof(ChangedArena) + (bytes <= max_whole_bytes ? bytes : 0);
    }
  };

  void before_change(std::uint32_t index, std::uint64_t begin, std::uint64_t end) override;
  void on_remove(std::uint32_t index, std::uint32_t last, GrowingBuffer buffer) override;

  [[nodiscard]] ChangedArena* changed(std::uint32_t arena_rank) const {
    return changed_.data() != nullptr ? changed_[arena_rank] : nullptr;
  }
  ChangedArena& add_changed(std::uint32_t arena_rank, std::span<const std::byte> image);
  void remove_changed(std::uint32_t arena_rank);
  void prefetch(std::uint32_t arena_rank) const;
  void save_line(ChangedPage& page, std::uint64_t number, std::span<const std::byte> rest);
  [[nodiscard]] SavedLine* lines_of_next_page() const;
  [[nodiscard]] std::uint32_t unread_rank(std::uint32_t index) const;
  [[nodiscard]] const std::byte* memory_of(std::uint32_t arena_rank) const;
  [[nodiscard]] std::span<const std::byte> image_of(std::uint32_t arena_rank) const;

  ShardMemory& memory_;
  CopyPool& pool_;
  std::uint32_t arena_count_;
  PageId next_;
  std::uint64_t image_bytes_ = 0;  // Size of the arena that is being read. Valid once its first page has been read.
  GrowingArray<ChangedArena*> changed_;                                 // By rank. Empty until the first change.
  std::pmr::map<std::uint32_t, GrowingBuffer> removed_{&pool_.memory};  // Deleted arenas that are still unread.
  // Deleting an arena renumbers another one. These two maps translate between a renumbered arena's current number
  // (index) and the number that it had when the snapshot began (rank).
  std::pmr::map<std::uint32_t, std::uint32_t> rank_by_index_{&pool_.memory};
  std::pmr::map<std::uint32_t, std::uint32_t> index_by_rank_{&pool_.memory};
};

}  // namespace lockstep
