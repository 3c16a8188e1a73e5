// SPDX-License-Identifier: Apache-2.0
#pragma once

/// Incremental Merkle tree over the pages of an arena or the arenas of a shard. base/state_digest.hpp defines the hash,
/// which depends only on the leaves.
///
/// Every digest has a dirty bit, and the ancestors of a dirty digest are dirty. The bits of a node's 64 children form
/// one word. An update follows these bits from the root, so its cost is proportional to the number of changed leaves.
/// Not thread-safe.

#include <cstddef>
#include <cstdint>
#include <functional>
#include <span>
#include <vector>

#include "lockstep/detail/digest.hpp"
#include "runtime/memory/growing_buffer.hpp"

namespace lockstep {

class HashTree {
 public:
  /// Makes room for `leaves` leaves. Invalidates the result of dirty_bits().
  void reserve(std::uint64_t leaves);
  /// Marks a leaf as changed. The leaf must have been reserved.
  void mark(std::uint64_t leaf);
  /// Returns a bitmap of the leaves that were marked since the last update().
  [[nodiscard]] const std::uint64_t* dirty_bits() const { return levels_[0].dirty.data(); }

  using HashLeaf = std::function<Digest(std::uint64_t leaf)>;
  /// Sets the number of leaves and returns the root hash. Calls `hash_leaf` for each marked or added leaf, in order.
  Digest update(std::uint64_t leaf_count, const HashLeaf& hash_leaf);
  /// Returns the leaves as of the last update().
  [[nodiscard]] std::span<const Digest> leaves() const {
    return {levels_.empty() ? nullptr : levels_[0].digests.data(), leaf_count_};
  }

 private:
  struct Level {
    GrowingArray<Digest> digests;
    GrowingArray<std::uint64_t> dirty;
  };

  void mark_from(std::size_t level, std::uint64_t index);
  Digest update_group(std::size_t level, std::uint64_t group, const HashLeaf& hash_leaf);

  std::vector<Level> levels_;  // Level 0 holds the leaves. The last level has at most 64 digests.
  std::uint64_t leaf_count_ = 0;
  Digest root_;
};

}  // namespace lockstep
