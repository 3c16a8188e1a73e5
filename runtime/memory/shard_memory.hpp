// SPDX-License-Identifier: Apache-2.0
#pragma once

/// Holds the arenas of one shard and their hashes. The used part of an arena is called its image. Each arena's buffer
/// is about as large as its image, regardless of the arena's capacity. Addresses and buffer sizes never affect a
/// digest.
///
/// Arenas are numbered from 0 without gaps. The shard's internal arenas come first, and each has its own Arena handle.
/// The arenas of actors follow. They share one handle and one MemoryQuota.
///
/// Running out of host memory aborts the process, because a trap would not be deterministic. Executor thread only.

#include <algorithm>
#include <cstddef>
#include <cstdint>
#include <deque>
#include <memory>
#include <span>
#include <vector>

#include "base/error.hpp"
#include "lockstep/detail/arena.hpp"
#include "lockstep/detail/digest.hpp"
#include "runtime/memory/growing_buffer.hpp"
#include "runtime/memory/line_hashes.hpp"

namespace lockstep {

/// Returns the used bytes (the "image") of the arena that starts at `memory`.
[[nodiscard]] inline std::span<const std::byte> image_at(const std::byte* memory) {
  return {memory, reinterpret_cast<const ArenaHeader*>(memory)->high_water_bytes};
}

/// Returns one page of an image. The last page may be short.
[[nodiscard]] inline std::span<const std::byte> image_page(std::span<const std::byte> image, std::uint64_t page) {
  return image.subspan(page * page_bytes, std::min(page_bytes, image.size() - page * page_bytes));
}

/// Lets a snapshot in progress save the contents of a page or arena before ShardMemory changes or removes it
/// (copy-on-write). The callbacks must not write to any arena.
class MemoryObserver {
 public:
  /// Called before the first change to a page since the last ShardMemory::digest().
  virtual void before_change(std::uint32_t index, std::uint64_t page) = 0;
  /// Called when arena `index` is removed. The last arena, numbered `last`, is renumbered to `index` to fill the gap.
  /// `buffer` hands over the memory of the removed arena.
  virtual void on_remove(std::uint32_t index, std::uint32_t last, GrowingBuffer buffer) = 0;

 protected:
  ~MemoryObserver() = default;
};

/// Receives the hashes that ShardMemory::digest() computes for each actor: first the pages, then the whole image.
class HashObserver {
 public:
  virtual void on_page_hashed(std::span<const std::byte> image, std::uint64_t page, std::uint64_t hash) = 0;
  virtual void on_image_hashed(std::span<const std::byte> image, const Digest& hash) = 0;

 protected:
  ~HashObserver() = default;
};

class ShardMemory final : private ArenaOwner {
 public:
  /// Creates a shard's memory, with no arenas yet. The actors' arenas may use at most `limit_bytes` in total.
  ShardMemory(std::uint64_t limit_bytes, WriteBarrier& barrier);
  ShardMemory(const ShardMemory&) = delete;
  ShardMemory& operator=(const ShardMemory&) = delete;

  /// Appends an internal arena and returns its handle. Call before the first create().
  Arena& create_internal(std::uint64_t capacity_bytes);
  /// Appends an empty arena for an actor, with space for an initial allocation of `first_block_bytes`. Returns false
  /// if the quota is too small.
  [[nodiscard]] bool create(std::uint64_t capacity_bytes, std::uint32_t first_block_bytes);
  /// Removes an actor's arena. The last arena is renumbered to fill the gap.
  void remove(std::uint32_t index);

  /// Replaces an arena's memory with `buffer`, which holds an image followed by zeros. Fails without a change if the
  /// image is invalid for the arena.
  [[nodiscard]] Result<void> restore(std::uint32_t index, std::uint64_t image_bytes, GrowingBuffer buffer);

  [[nodiscard]] std::uint32_t arena_count() const { return static_cast<std::uint32_t>(slots_.size()); }
  /// Returns the Arena object for arena `index`. All actors share one such object, so the result for an actor is valid
  /// only until remove() is called or another actor's arena is requested.
  [[nodiscard]] Arena& arena(std::uint32_t index) {
    if (index < internal_.size()) return *internal_[index];
    shared_.attach(memory_of(index));
    return shared_;
  }
  /// Returns an arena's used bytes. Blocks that the running handler has allocated may be stored outside the arena's
  /// buffer until the handler ends, so do not use the result to read them.
  [[nodiscard]] std::span<const std::byte> image(std::uint32_t index) const {
    return image_at(slots_[index].buffer.data());
  }
  /// Returns the total number of bytes that the actors' arenas use.
  [[nodiscard]] std::uint64_t used_bytes() const { return quota_.used_bytes; }
  /// Returns used_bytes() plus the bytes used by the shard's internal arenas, such as the one for client sessions.
  [[nodiscard]] std::uint64_t total_bytes() const {
    std::uint64_t bytes = used_bytes();
    for (const auto& handle : internal_) bytes += handle->header().high_water_bytes;
    return bytes;
  }

  /// Updates and returns the root hash over all arenas. Call only between handlers. Appends to `changed`, if given, the
  /// arenas that were created, written or renumbered since the previous call.
  [[nodiscard]] Digest digest(std::vector<std::uint32_t>* changed = nullptr);
  /// Updates the hashes early if `written` is large and has many changed pages. Those pages are probably still in the
  /// CPU cache now, but would not be at the next checkpoint.
  void hash_while_cached(const Arena& written) {
    if (written.header().high_water_bytes > 16U << 20U && slots_[written.index()].lines->dirty_count() >= 64)
      static_cast<void>(digest());
  }
  /// Returns the digest of each arena. Call after digest() and before the next change.
  [[nodiscard]] std::span<const Digest> arena_digests() const { return {digests_.data(), slots_.size()}; }

  /// Returns true if the write barrier has reported a change to a page since the last digest() call.
  [[nodiscard]] bool is_dirty(std::uint32_t index, std::uint64_t page) const {
    return memory_of(index).pages[page].dirty_lines != 0;
  }
  /// Hashes a page again, and returns false if a change to the page has bypassed the write barrier.
  [[nodiscard]] bool is_intact(std::uint32_t index, std::uint64_t page) const;
  /// Makes the next digest() include the current contents of a page that was changed without the write barrier.
  void rehash(std::uint32_t index, std::uint64_t page);

  /// These functions set an observer, which may be null.
  void observe_hashes(HashObserver* observer) { hash_observer_ = observer; }
  void observe(MemoryObserver* observer) { observer_ = observer; }

 private:
  struct Slot {
    GrowingBuffer buffer;
    std::unique_ptr<LineHashes> lines;  ///< Incremental hash state. Null while the buffer is at most one page.
    /// Hash state for a buffer of at most one page. Such a buffer is rehashed as a whole after any write.
    PageState only_page{UINT64_MAX};
  };

  void mark_dirty(std::uint32_t index, std::uint64_t page, std::uint64_t lines) override;
  ArenaMemory grow(std::uint32_t index, std::uint64_t bytes) override;

  [[nodiscard]] ArenaMemory memory_of(std::uint32_t index) const {
    const Slot& slot = slots_[index];
    return {slot.buffer.bytes(), slot.lines ? slot.lines->pages() : &slot.only_page, index};
  }
  ArenaMemory append(std::uint64_t capacity_bytes, std::uint64_t bytes);
  static void reserve(Slot& slot, std::uint64_t bytes);
  void invalidate(std::uint32_t index);
  [[nodiscard]] static Digest hash(Slot& slot, HashObserver* observer);

  WriteBarrier& barrier_;
  MemoryQuota quota_;
  Arena shared_;
  std::vector<std::unique_ptr<Arena>> internal_;
  std::deque<Slot> slots_;
  Digest sum_;                         // Sum of the hashes (shard_term()) of the arenas unchanged since digest().
  GrowingArray<Digest> digests_;       // The hash of each arena, or zero if the arena is listed in stale_.
  GrowingArray<std::uint32_t> stale_;  // The arena numbers whose contents changed since the last digest().
  std::uint32_t stale_count_ = 0;
  // The highest arena_count() since the last digest(). A new arena with a lower number reuses the number of a removed
  // one, which is already listed in stale_.
  std::uint32_t peak_count_ = 0;
  MemoryObserver* observer_ = nullptr;
  HashObserver* hash_observer_ = nullptr;
};

}  // namespace lockstep
