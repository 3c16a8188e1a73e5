// SPDX-License-Identifier: Apache-2.0
#pragma once

/// FoundEntries holds the HashMap entries that lockstep::prefetched() has found for its current group of elements, so
/// that the loop need not search for them again.
///
/// Invariant: each held entry is still in its table. The set is therefore cleared when any table loses an entry, and
/// when the loop ends, which precedes a rollback. It may forget an entry at any time, which costs only a search.
///
/// It is a sparse set (Briggs and Torczon, "An Efficient Representation for Sparse Sets", 1993), so clearing it takes
/// one store. Each thread has its own.

#include <cstddef>
#include <cstdint>

#include "lockstep/detail/arena.hpp"

namespace lockstep::detail {

class FoundEntries {
 public:
  [[nodiscard]] bool empty() const { return size_ == 0; }
  void clear() { size_ = 0; }

  /// `table` must be an address that stays the same when the table moves. `key_hash` need not be secret.
  void add(const void* table, std::uint64_t key_hash, BlockRef ref) {
    if (size_ == capacity) return;
    entries_[size_] = {table, ref};
    index_of_[slot_of(key_hash)] = static_cast<Index>(size_);
    ++size_;
  }

  /// Returns null, or an entry of `table`. The caller must compare its key.
  [[nodiscard]] BlockRef candidate(const void* table, std::uint64_t key_hash) const {
    const auto index = static_cast<std::size_t>(index_of_[slot_of(key_hash)]);
    return index < size_ && entries_[index].table == table ? entries_[index].ref : BlockRef{};
  }

 private:
  static constexpr std::size_t capacity = 128;
  static constexpr std::size_t slots = 2048;

  enum class Index : std::uint8_t {};
  struct Entry {
    const void* table = nullptr;
    BlockRef ref = {};
  };

  [[nodiscard]] static std::size_t slot_of(std::uint64_t key_hash) { return key_hash % slots; }

  std::size_t size_ = 0;
  Entry entries_[capacity] = {};
  Index index_of_[slots] = {};
};

inline constinit thread_local FoundEntries found_entries;

}  // namespace lockstep::detail
