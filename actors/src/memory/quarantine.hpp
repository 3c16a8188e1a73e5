// SPDX-License-Identifier: Apache-2.0
#pragma once

/// A Quarantine exposes a handler's use of invalidated references. It *poisons* the memory to which they point: it
/// fills that memory with garbage, and marks it for AddressSanitizer if the program has that. The arena's offsets,
/// contents and undo log stay those of a node, so a correct handler has the same hashes as without a quarantine.
///
/// * A freed block, or a freed slot of a Ring or Pool, *moves*. Its offsets then lead to a copy on the heap, so the
///   arena can reuse them while the old address stays poisoned.
/// * The elements of a Vector are contiguous. Its block can therefore move only if no valid reference into it exists.
/// * Bytes that cannot move, such as those of an empty Optional, are poisoned in place until their next use.
/// * An invalidated iterator of a Vector or Ring leads to poisoned memory.
/// * The view of a string or an event refers to a copy, which is poisoned when the original changes.
///
/// The arena counts as not contiguous meanwhile, so each access takes a path that a node rarely takes, and calls this
/// class from there. The arena must have a WriteObserver. Quarantines on a thread must be destroyed in reverse order.
/// Only tests use them.

#include <cstddef>
#include <cstdint>
#include <map>
#include <memory>
#include <span>
#include <unordered_map>
#include <unordered_set>
#include <vector>

#include "lockstep/detail/arena.hpp"

namespace lockstep {

/// A byte pattern that exposes reads of uninitialised or invalid memory. It reads as true, as a negative integer and as
/// an invalid pointer.
inline constexpr std::uint8_t garbage_byte = 0xA5;

/// Returns true if the program has AddressSanitizer, even if this library was compiled without it.
[[nodiscard]] bool has_address_sanitizer();

class Quarantine {
 public:
  /// Call directly before a handler or a query. The quarantine of a query covers only its temporary containers.
  Quarantine(Arena& arena, bool is_query);
  ~Quarantine();
  Quarantine(const Quarantine&) = delete;
  Quarantine& operator=(const Quarantine&) = delete;

  /// These functions return null if there is no such quarantine on this thread.
  [[nodiscard]] static Quarantine* of(const ArenaView& arena) {
    Quarantine* each = newest_;
    while (each != nullptr && each->arena_ != &arena) each = each->older_;
    return each;
  }
  [[nodiscard]] static Quarantine* around(const void* address);

  /// Returns all bytes to their places in the arena. Later calls do nothing.
  void end();

  // These functions replace those of ArenaView.
  [[nodiscard]] std::byte* at(std::uint64_t offset) const;
  [[nodiscard]] std::uint64_t offset_of(const void* address) const;
  /// The result is not poisoned.
  [[nodiscard]] std::span<std::byte> piece_at(std::uint64_t offset);
  /// Returns true if a new block fits in the arena's memory. Otherwise the caller must add it to the overflow.
  [[nodiscard]] bool place_block(std::uint64_t offset, std::uint64_t bytes);
  /// Copies the arena's bytes from `offset` on.
  void read(std::uint64_t offset, std::span<std::byte> into);

  /// Records that the handler gets a reference to the bytes of a block from `offset_in_block` on.
  void note_reference(BlockRef block, std::uint64_t offset_in_block);
  /// Ends the effect of hide() on the block at `offset`, if there is one.
  void reveal_block(std::uint64_t offset);
  /// Call before the allocator reads a block that has been freed. The block is contiguous afterwards.
  void invalidate_block(BlockRef block, std::uint64_t bytes);
  void invalidate_slot(const void* slot, std::uint64_t bytes);

  // lockstep/detail/invalidation.hpp describes these functions.
  void poison(const void* zeros, std::uint64_t bytes);
  void unpoison(const void* address, std::uint64_t bytes) { unpoison_offsets(offset_of(address), bytes); }
  [[nodiscard]] const void* copy_for_reading(const void* address, std::uint64_t bytes);
  void poison_copies(const void* address, std::uint64_t bytes) { poison_copies_at(offset_of(address), bytes); }
  bool invalidate_tail(const void* block, std::uint64_t bytes, std::uint64_t valid_bytes);
  void hide(const void* block, std::uint64_t offset_in_block, std::uint64_t bytes);
  void note_array_use(const void* block);
  void invalidate_positions(BlockRef block, std::uint32_t first, std::uint32_t last);
  [[nodiscard]] bool is_invalidated_since(BlockRef block, std::uint32_t position, std::uint32_t edits) const;
  [[nodiscard]] void* garbage(std::uint64_t bytes);
  [[nodiscard]] bool is_freed_since(const void* block, std::uint64_t leaf_removals) const;

 private:
  /// The addresses of disjoint ranges, by their offsets in the arena.
  using Ranges = std::map<std::uint64_t, std::span<std::byte>>;
  struct Edit {
    std::uint32_t number;  ///< The value of sequence_edits before it.
    std::uint32_t first;
    std::uint32_t last;
  };

  [[nodiscard]] std::span<std::byte> home_at(std::uint64_t offset) const;
  [[nodiscard]] std::span<std::byte> location_of(std::uint64_t offset) const;
  [[nodiscard]] bool has_room_for(std::uint64_t bytes) const;
  [[nodiscard]] std::span<std::byte> allocate(std::uint64_t bytes);
  void move(std::uint64_t offset, std::uint64_t bytes);
  void split_at(std::uint64_t offset);
  void unpoison_offsets(std::uint64_t offset, std::uint64_t bytes);
  void poison_copies_at(std::uint64_t offset, std::uint64_t bytes);

  inline static constinit thread_local Quarantine* newest_ = nullptr;

  Arena* arena_;  // Null after end().
  Quarantine* older_;
  std::uint64_t memory_bytes_;  // The arena's contiguous size at the start. It is 0 for a query.
  std::uint64_t base_bytes_;    // Its contiguous size now, if it had no quarantine. It is 0 for a query.
  std::uint64_t used_bytes_ = 0;
  std::vector<std::unique_ptr<std::byte[]>> buffers_;
  Ranges moved_;
  std::map<std::uintptr_t, std::pair<std::uint64_t, std::uint64_t>> origins_;  // Offset and size, by new address.
  Ranges poisoned_;                                                            // Poisoned in place.
  std::unordered_map<std::uint64_t, std::vector<std::byte>> hidden_;        // The contents of those that are not zeros.
  Ranges copies_;                                                           // These may overlap.
  std::unordered_map<std::uint64_t, std::uint64_t> lowest_references_;      // By the offset of a block.
  std::unordered_map<std::uint64_t, std::uint64_t> leaf_removals_at_free_;  // By the offset of a block.
  std::unordered_map<std::uint64_t, std::uint64_t> ends_of_hidden_;         // By the offset of a block.
  std::unordered_map<std::uint64_t, std::vector<Edit>> edits_;              // By the offset of a block.
  std::unordered_set<std::uint64_t> arrays_;                                // The blocks of note_array_use().
  std::span<std::byte> garbage_;
};

}  // namespace lockstep
