// SPDX-License-Identifier: Apache-2.0
#pragma once

/// Holds the arenas (per-actor heaps) of one shard and their hash trees. Arenas are placed in creation order in one
/// reserved address range, each taking up its full capacity. Physical memory is allocated on first access.
///
///     images:  | arena 0 | arena 1 | ...
///     tables:  | slots | arena dirty bits | arena digests | page dirty bits and digests of each arena |
///
/// Both ranges are offset by `colour` cache lines, so that shards with equal layouts use different cache sets. Page
/// numbers are relative to the start of each arena.
///
/// digest() rehashes only dirty pages, up to the arena's high-water mark. A freed page hashes like one never written.
///
/// Running out of host memory causes an Error or a signal, never a trap (a deterministic handler failure). The executor
/// enforces the configured limit on total arena capacity. Use only on the executor's thread.

#include <cstddef>
#include <cstdint>
#include <functional>
#include <memory>
#include <span>

#include "base/error.hpp"
#include "lockstep/detail/arena.hpp"
#include "lockstep/detail/digest.hpp"
#include "runtime/memory/hash_tree.hpp"
#include "runtime/memory/region.hpp"

namespace lockstep {

class ShardMemory {
 public:
  /// Reserves `image_bytes` of total arena capacity. `barrier` tracks writes to the arenas. `colour` shifts the memory
  /// by that many cache lines, modulo the page size. To avoid cache conflicts, vary it among the shards of a thread.
  [[nodiscard]] static Result<std::unique_ptr<ShardMemory>> make(std::uint64_t image_bytes, WriteBarrier& barrier,
                                                                 std::uint32_t colour = 0);
  /// Returns how many bytes of address space make() reserves at most, including metadata.
  [[nodiscard]] static std::uint64_t reserved_bytes(std::uint64_t image_bytes);
  ShardMemory(const ShardMemory&) = delete;
  ShardMemory& operator=(const ShardMemory&) = delete;

  /// Creates an empty arena and returns its index, counting from 0. See Arena for the allowed capacities.
  [[nodiscard]] Result<std::uint32_t> create_arena(std::uint64_t capacity_bytes);
  /// Callback that writes an arena's saved contents into `image`.
  using Fill = std::function<Result<void>(std::span<std::byte> image)>;
  /// Creates an arena from saved contents. Fails if `fill` fails or the contents are invalid for this capacity.
  [[nodiscard]] Result<std::uint32_t> restore_arena(std::uint64_t capacity_bytes, std::uint64_t image_bytes,
                                                    const Fill& fill);
  /// Replaces an existing arena's contents. The caller must rebuild any state derived from the old contents. This
  /// object is unusable after an error.
  [[nodiscard]] Result<void> replace_image(std::uint32_t index, std::uint64_t image_bytes, const Fill& fill);
  /// Reverts the last create_arena(). Call after rolling back the writes of the message that created the arena.
  void undo_create();

  [[nodiscard]] std::uint32_t arena_count() const { return arena_count_; }
  /// Returns the arena. Its address is stable.
  [[nodiscard]] Arena& arena(std::uint32_t index) { return slots_[index].arena; }
  /// Returns the total capacity of all arenas.
  [[nodiscard]] std::uint64_t declared_bytes() const { return image_bytes_used_; }

  /// Updates and returns the root hash over all arenas. Must not be called while a message is being handled.
  [[nodiscard]] Digest digest();
  /// arena_tree() and page_tree() return the hash trees as of the last digest() call.
  [[nodiscard]] const HashTree& arena_tree() const { return arena_tree_; }
  [[nodiscard]] const HashTree& page_tree(std::uint32_t index) const { return slots_[index].pages; }

 private:
  struct Slot {
    Arena arena;
    HashTree pages;
    std::span<std::uint64_t> page_marks;
  };
  struct Layout;

  ShardMemory(Region images, Region tables, const Layout& layout, WriteBarrier& barrier);

  [[nodiscard]] Result<void> fill_image(std::byte* at, std::uint64_t capacity_bytes, std::uint64_t image_bytes,
                                        const Fill& fill) const;
  [[nodiscard]] Slot& make_slot(std::uint64_t capacity_bytes);
  [[nodiscard]] Result<void> check_capacity(std::uint64_t capacity_bytes) const;
  static void prefetch(const Slot& slot);
  void update_pages(std::uint32_t index);

  Region image_region_;
  Region tables_;
  std::span<std::byte> images_;
  WriteBarrier& barrier_;
  std::uint64_t image_bytes_used_ = 0;
  std::uint32_t arena_count_ = 0;
  Slot* slots_;
  std::uint64_t* arena_marks_;
  std::byte* page_tables_;  // The dirty-page bitmap and hash tree of each arena, stored contiguously.
  std::uint64_t page_tables_used_ = 0;
  HashTree arena_tree_;
};

}  // namespace lockstep
