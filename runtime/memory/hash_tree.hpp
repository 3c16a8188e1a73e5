// SPDX-License-Identifier: Apache-2.0
#pragma once

/// Incremental Merkle tree of XXH3-128 digests with fanout 64. Used for the pages of an actor and for the actors of a
/// shard. An update rehashes only the ancestors of changed leaves.
///
///     level 0: leaves   count
///     level k: nodes    ceil(count / 64^k), each the xxh3_128 of its children, seeded with k
///     root:             the first level with one digest; zero for an empty tree
///
/// The shape depends only on the leaf count. The caller provides storage, so that millions of small trees can share one
/// region. Not thread-safe.

#include <array>
#include <cstddef>
#include <cstdint>
#include <optional>
#include <span>

#include "base/state_digest.hpp"
#include "lockstep/detail/digest.hpp"

namespace lockstep {

class HashTree {
 public:
  static constexpr std::uint64_t fanout = tree_fanout;

  /// Returns the number of digests needed for `leaf_capacity` leaves.
  [[nodiscard]] static std::uint64_t storage_digests(std::uint64_t leaf_capacity);
  /// `storage` must have at least storage_digests(leaf_capacity) elements and must outlive the tree.
  HashTree(std::span<Digest> storage, std::uint64_t leaf_capacity);

  [[nodiscard]] std::uint64_t leaf_count() const { return leaf_count_; }
  /// Sets the leaf count. New leaves are set to `fill` and need not be marked as changed in update().
  void resize(std::uint64_t leaf_count, Digest fill);
  void set_leaf(std::uint64_t leaf, Digest digest) { storage_[leaf] = digest; }
  /// Recomputes the ancestors of changed and new leaves. `changed` is a bitmap with one bit per leaf.
  void update(std::span<const std::uint64_t> changed);

  /// Returns the root hash as of the last update().
  [[nodiscard]] Digest root() const;
  [[nodiscard]] Digest leaf(std::uint64_t leaf) const { return storage_[leaf]; }
  [[nodiscard]] std::span<const Digest> leaves() const { return storage_.first(leaf_count_); }
  /// Returns the first leaf that differs or exists in only one tree, or nullopt if the trees are equal.
  [[nodiscard]] std::optional<std::uint64_t> first_difference(const HashTree& other) const;

 private:
  /// Returns the digests of the nodes on level `number`. Level 0 holds the leaves.
  [[nodiscard]] std::span<Digest> level(unsigned number) const;
  [[nodiscard]] unsigned top_level() const;
  static constexpr unsigned max_levels = 8;
  using Levels = std::array<std::span<Digest>, max_levels>;
  /// Updates the subtree at `node` on level `number`. Returns true if the node was rehashed.
  bool update_node(const Levels& levels, std::span<const std::uint64_t> changed, unsigned number, std::uint64_t node);

  std::span<Digest> storage_;
  std::uint64_t leaf_capacity_;
  std::uint64_t leaf_count_ = 0;
  std::uint64_t stale_from_ = UINT64_MAX;  // Lowest leaf index added or removed since the last update(), if any.
};

}  // namespace lockstep
