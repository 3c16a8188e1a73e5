// SPDX-License-Identifier: Apache-2.0
#pragma once

/// Holds the arenas of one shard's actors and their hashes, and finds them by address. The used part of an arena is
/// called its image. Each arena's buffer is about as large as its image, regardless of the arena's capacity. Memory
/// addresses and buffer sizes never affect a digest.
///
/// Arenas are numbered from 0 without gaps. Arena::commit() keeps the hash of an arena's body current. Its head changes
/// with every handler, and is hashed in one of two ways, which give the same digest:
///
/// * An *open* arena has its head taken out of the hash, and the next digest() puts it back. Further handlers then cost
///   nothing, which suits a busy actor.
/// * A small arena stays closed, and commit() hashes the changed units of its head while they are in the cache.
///   digest() then has nothing to do for it, which suits the many actors that change once between two checkpoints.
///
/// In a replay, an arena can be *stored*: it has its number and its part of the hash, but is still in the snapshot. The
/// searches do not find it, and only is_stored() and load() accept its number.
///
/// The directory uses linear hashing (Litwin, 1980): an insertion splits at most two buckets, so the table is never
/// rehashed as a whole. Its hash is keyed, so a client cannot choose actor keys that collide.
///
/// Running out of host memory aborts the process, because a trap would not be deterministic. Executor thread only.

#include <algorithm>
#include <cstddef>
#include <cstdint>
#include <memory>
#include <span>
#include <vector>

#include "base/error.hpp"
#include "base/state_digest.hpp"
#include "lockstep/address.hpp"
#include "lockstep/detail/arena.hpp"
#include "lockstep/detail/hosted_type.hpp"
#include "lockstep/detail/prefetch_line.hpp"
#include "lockstep/detail/siphash.hpp"
#include "runtime/memory/growing_buffer.hpp"

namespace lockstep {

[[nodiscard]] constexpr std::uint64_t page_count(std::uint64_t bytes) {
  return (bytes + page_bytes - 1) / page_bytes;
}

/// Returns the used bytes (the "image") of the arena that starts at `memory`.
[[nodiscard]] inline std::span<const std::byte> image_at(const std::byte* memory) {
  return {memory, reinterpret_cast<const ArenaHeader*>(memory)->high_water_bytes};
}

/// Returns one page of an image. The last page may be short.
[[nodiscard]] inline std::span<const std::byte> image_page(std::span<const std::byte> image, std::uint64_t page) {
  return image.subspan(page * page_bytes, std::min(page_bytes, image.size() - page * page_bytes));
}

/// A hash for tables whose keys a client can choose. Its values must stay inside the process, because they would reveal
/// the key.
class KeyedHash {
 public:
  explicit KeyedHash(const HashSecret& secret);
  [[nodiscard]] std::uint64_t operator()(std::uint64_t first, std::uint64_t second = 0) const {
    const std::uint64_t folded = fold_multiply(first + key_[0], second + key_[1]);  // NH; see base/state_digest.hpp.
    return folded * key_[2] >> 32U;  // Multiply-shift (Dietzfelbinger et al., 1997).
  }

 private:
  std::uint64_t key_[3];
};

/// Lets a snapshot in progress save a part of an arena, or all of it, before ShardMemory changes or removes it
/// (copy-on-write). The callbacks must not write to any arena.
class MemoryObserver {
 public:
  /// Called before a change to a range of offsets, at least the first time since the last ShardMemory::digest().
  virtual void before_change(std::uint32_t index, std::uint64_t begin, std::uint64_t end) = 0;
  /// Called when arena `index` is removed. The last arena, numbered `last`, is renumbered to `index` to fill the gap.
  /// `buffer` hands over the memory of the removed arena. If a new arena replaces it, `last` equals `index`.
  virtual void on_remove(std::uint32_t index, std::uint32_t last, GrowingBuffer buffer) = 0;

 protected:
  ~MemoryObserver() = default;
};

class ShardMemory;

class HashObserver {
 public:
  /// Called by ShardMemory::digest() for each arena that was opened. The arena's hashes are current.
  virtual void on_hashed(const ShardMemory& memory, std::uint32_t index, std::uint64_t head_bytes) = 0;

 protected:
  ~HashObserver() = default;
};

class ShardMemory final : private ArenaOwner {
 public:
  static constexpr std::uint32_t none = UINT32_MAX;

  /// Creates a shard's memory, with no arenas yet. Handlers may grow the arenas to `max_bytes` in total.
  ShardMemory(std::uint64_t max_bytes, const HashSecret& secret);
  ~ShardMemory();
  ShardMemory(const ShardMemory&) = delete;
  ShardMemory& operator=(const ShardMemory&) = delete;

  /// Returns the number of an actor's arena, or `none`.
  [[nodiscard]] std::uint32_t find(const Address& actor) const {
    if (!actor.string_key.empty()) [[unlikely]]
      return find_string(actor);
    return find_in(bucket_of(actor), actor.type, actor.key);
  }
  /// Returns the first arena in a bucket that has this type and key, or `none`. A string key is compared by its hash.
  [[nodiscard]] std::uint32_t find_in(std::uint32_t bucket, std::uint32_t type, std::uint64_t key) const {
    std::uint32_t index = bucket;
    while (index != none && (slot(index).key != key || slot(index).type != type)) index = slot(index).next;
    return index;
  }
  /// Returns the arena of an actor with this ShortAddress for which matches(index) is true, or `none`. If there are
  /// several, returns the one with the least Address, which is the same on every replica.
  template <class Matches>
  [[nodiscard]] std::uint32_t find_if(const ShortAddress& actor, Matches&& matches) const {
    std::uint32_t found = none;
    for (std::uint32_t index = bucket_of(actor); index != none; index = slot(index).next) {
      if (short_owner_of(index) == actor && matches(index) && (found == none || owner_of(index) < owner_of(found)))
        found = index;
    }
    return found;
  }
  /// These functions start to load an actor into the cache. Each one reads what the one before has loaded, so call it
  /// some time later. The result of the first is valid until an arena is added or removed.
  [[nodiscard]] const std::uint32_t& prefetch_bucket(const ShortAddress& actor) const {
    const std::uint32_t& bucket = bucket_of(actor);
    prefetch_line(&bucket);
    return bucket;
  }
  void prefetch_slot(std::uint32_t bucket) const {
    if (bucket != none) prefetch_line(&slot(bucket));
  }
  void prefetch_head(std::uint32_t bucket) const {
    if (bucket == none) return;
#pragma GCC unroll 5
    for (std::size_t at = 0; at < 320; at += 64) prefetch_line(slot(bucket).buffer.data() + at);
  }

  /// Appends the arena of a new actor, whose first block has `root_bytes` of zeros. `root_bytes` is a multiple of 16.
  /// Returns the arena's number, or `none` if the shard is full. The arena is open.
  [[nodiscard]] std::uint32_t create(const Address& actor, std::uint64_t capacity_bytes, std::uint32_t root_bytes);
  /// Prepares an empty shard for `count` arenas, so that adding them splits no bucket.
  void reserve(std::size_t count);
  /// Appends an arena whose `buffer` holds an image followed by zeros. Fails without a change if the image is invalid.
  [[nodiscard]] Result<void> restore(const Address& actor, std::uint64_t capacity_bytes, std::uint64_t image_bytes,
                                     GrowingBuffer buffer);
  /// Gives an empty shard `count` stored arenas. `bytes` is their total size, and `digest` the sum of their terms.
  void add_stored(std::uint32_t count, std::uint64_t bytes, const Digest& digest);
  [[nodiscard]] bool is_stored(std::uint32_t index) const {
    return index < count_ && slot(index).buffer.data() == nullptr;
  }
  /// Puts the valid image of a stored arena in its place. Handles stay valid, so a step may be running.
  void load(std::uint32_t index, const Address& actor, GrowingBuffer buffer);
  /// Removes an arena. The last arena, which must not be stored, is renumbered to fill the gap.
  void remove(std::uint32_t index);
  /// Replaces an arena by the image in `buffer`, which zeros must follow. Invalidates the arena's handles.
  void replace(std::uint32_t index, GrowingBuffer buffer);

  /// Points `handle` at an arena. The handle is valid until an arena is added or removed.
  void attach(Arena& handle, std::uint32_t index) { handle.attach(*this, memory_of(index)); }
  /// Makes a handle valid again after arenas have been added. May be called during its step.
  void reattach(Arena& handle) { handle.move_sum(slot(handle.index()).sum); }
  /// Call before a step that ends with commit() or Arena::undo(). `root_bytes` is as for Arena::begin_step().
  void prepare_step(std::uint32_t index, std::uint32_t root_bytes) {
    if (watches_writes && !slot(index).is_open) [[unlikely]]
      observer_->before_change(index, 0, sizeof(ArenaHeader) + root_bytes);
  }
  /// Ends such a step by calling commit_arena(is_hashed), which must commit `arena`. If `is_hashed`, that commit
  /// completes Arena::sum(), and the HashObserver gets no call for it.
  void commit(Arena& arena, const auto& commit_arena) {
    if (!slot(arena.index()).is_open) [[unlikely]] {
      if (should_stay_closed(arena)) return commit_closed(arena, commit_arena);
      open_during_step(arena);
    }
    commit_arena(/*is_hashed=*/false);
  }
  /// Allows any change to an arena's head until the next digest(), and steps that end with Arena::commit(). Call only
  /// between the arena's steps.
  void open(std::uint32_t index, std::uint32_t root_bytes);

  [[nodiscard]] std::uint32_t arena_count() const { return count_; }
  [[nodiscard]] ShortAddress short_owner_of(std::uint32_t index) const {
    return {slot(index).type, 0, slot(index).key};
  }
  [[nodiscard]] Address owner_of(std::uint32_t index) const;
  /// Returns an arena's used bytes. Blocks that the running handler has allocated may be stored outside the arena's
  /// buffer until the handler ends, so do not use the result to read them.
  [[nodiscard]] std::span<const std::byte> image(std::uint32_t index) const {
    return image_at(slot(index).buffer.data());
  }
  [[nodiscard]] const GrowingBuffer& buffer_of(std::uint32_t index) const { return slot(index).buffer; }
  /// Moves an arena out of a borrowed buffer, which invalidates its handles. Call only between steps.
  void end_borrowing(std::uint32_t index) { slot(index).buffer.end_borrowing(); }
  /// Returns the hosted objects. Removing an arena frees its objects, and replacing it keeps them.
  [[nodiscard]] detail::LiveObjects& live_objects() { return live_objects_; }
  /// Returns the total size of the images.
  [[nodiscard]] std::uint64_t total_bytes() const { return used_bytes; }

  /// Updates and returns the sum of the arenas' terms (base/state_digest.hpp). Call only between steps.
  Digest digest();

  // Call the next four functions after digest(), and before the next step.

  [[nodiscard]] Digest digest_of(std::uint32_t index) const { return to_digest(slot(index).sum); }
  [[nodiscard]] HashSum sum_of(std::uint32_t index, std::uint64_t page) const {
    return slot(index).pages ? (*slot(index).pages)[page].sum : slot(index).sum;
  }
  /// Hashes a page again, and returns false if a change to the page has bypassed the write barrier.
  [[nodiscard]] bool is_intact(std::uint32_t index, std::uint64_t page) const;
  /// Makes the next digest() include the current contents of a page that was changed without the write barrier.
  void rehash(std::uint32_t index, std::uint64_t page);

  /// These functions set an observer, which may be null.
  void observe_hashes(HashObserver* observer) { hash_observer_ = observer; }
  void observe(MemoryObserver* observer) {
    observer_ = observer;
    watches_writes = observer != nullptr;
  }

 private:
  static constexpr std::size_t max_closed_root_bytes = 320;

  /// All that the executor needs to run an actor, in one cache line. Slots are relocated bytewise.
  struct Slot {
    std::uint64_t key = 0;
    std::uint32_t type = 0;
    std::uint32_t next = none;  ///< The next arena in the same bucket.
    HashSum sum = 0;
    std::unique_ptr<GrowingArray<PageHash>> pages = {};  ///< Null while the buffer is at most one page.
    [[no_unique_address]] GrowingBuffer buffer = {};
    bool is_open = false;
    bool has_string_key = false;  ///< The key is in the arena; see ActorHeader.
  };
  static_assert(sizeof(Slot) == 64);
  struct OpenArena {
    std::uint32_t index;
    std::uint32_t root_bytes;
  };

  ArenaMemory grow(std::uint32_t index, std::uint64_t bytes) override;
  void before_change(std::uint32_t index, std::uint64_t begin, std::uint64_t end) override {
    observer_->before_change(index, begin, end);
  }

  [[nodiscard]] Slot& slot(std::uint32_t index) const { return reinterpret_cast<Slot*>(slots_.data())[index]; }
  [[nodiscard]] ArenaMemory memory_of(std::uint32_t index) {
    Slot& found = slot(index);
    return {found.buffer.bytes(), &found.sum, found.pages ? found.pages->data() : &only_page_, index};
  }
  [[nodiscard]] std::uint32_t& bucket_of(const ShortAddress& actor) const {
    const std::uint64_t bucket = hash_(actor.key, actor.type) & mask_;
    return buckets_[bucket < bucket_count_ ? bucket : bucket & mask_ >> 1U];
  }
  [[nodiscard]] std::uint32_t find_string(const Address& actor) const;
  [[nodiscard]] std::uint32_t& link_to(std::uint32_t index) const;
  void link(std::uint32_t index);
  [[nodiscard]] std::uint32_t append(const Address& actor, GrowingBuffer buffer);
  void fill_slot(std::uint32_t index, const Address& actor, GrowingBuffer&& buffer);
  void open_during_step(const Arena& arena);
  void take_out_head(std::uint32_t index, const ArenaHeader& header, std::span<const std::byte> root);
  template <int sign>
  void hash_range(std::uint32_t index, std::span<const std::byte> bytes, std::uint64_t offset = 0);

  /// An arena counts as busy if two consecutive commits of closed arenas are its own.
  [[nodiscard]] bool should_stay_closed(const Arena& arena) const {
    return !arena.has_used_allocator() && !slot(arena.index()).pages && arena.index() != last_closed_commit_ &&
           arena.undo_log().root().size() <= max_closed_root_bytes;
  }
  void commit_closed(Arena& arena, const auto& commit_arena) {
    const std::uint32_t index = arena.index();
    HashSum& sum = slot(index).sum;
    const Digest before = to_digest(sum);
    sum += page_sum_change(arena.undo_log().root(), arena.first_block_data(), sizeof(ArenaHeader));
    commit_arena(/*is_hashed=*/true);
    sum_ -= shard_term(index, before);
    sum_ += shard_term(index, to_digest(sum));
    last_closed_commit_ = index;
  }

  KeyedHash hash_;
  GrowingArray<std::uint32_t> buckets_;
  std::uint64_t bucket_count_ = 1;
  std::uint64_t mask_ = 0;  // bit_ceil(bucket_count_) - 1.
  GrowingBuffer slots_;
  std::uint32_t count_ = 0;
  std::uint32_t last_closed_commit_ = none;
  std::vector<OpenArena> open_;
  Digest sum_;          // Sum of the terms of the arenas that are not open.
  PageHash only_page_;  // Shared by the arenas of one page. Its sum is unused, because it would equal the arena's.
  MemoryObserver* observer_ = nullptr;
  HashObserver* hash_observer_ = nullptr;
  detail::LiveObjects live_objects_;
};

}  // namespace lockstep
