// SPDX-License-Identifier: Apache-2.0
#include "runtime/memory/hash_tree.hpp"

#include <algorithm>
#include <bit>
#include <utility>

#include "base/state_digest.hpp"

namespace lockstep {

static_assert(tree_fanout == 64, "the dirty bits of a node's children must fill one word");

void HashTree::reserve(std::uint64_t leaves) {
  for (std::uint64_t level = 0, count = leaves; level == 0 || count > 1; ++level) {
    const bool added = level == levels_.size();
    if (added) levels_.emplace_back();
    levels_[level].digests.reserve(count);
    count = (count + tree_fanout - 1) / tree_fanout;
    levels_[level].dirty.reserve(std::max<std::uint64_t>(count, 1));
    if (added && level > 0) levels_[level].dirty[0] = 1;  // The previous root becomes the first digest of this level.
  }
}

void HashTree::mark(std::uint64_t leaf) {
  mark_from(0, leaf);
}

/// Marks a digest and its ancestors.
void HashTree::mark_from(std::size_t level, std::uint64_t index) {
  for (; level < levels_.size(); ++level, index /= tree_fanout)
    levels_[level].dirty[index / tree_fanout] |= std::uint64_t{1} << (index % tree_fanout);
}

Digest HashTree::update(std::uint64_t leaf_count, const HashLeaf& hash_leaf) {
  if (levels_.empty()) return {};
  const bool shrunk = leaf_count < leaf_count_;
  if (shrunk && leaf_count > 0) mark_from(1, (leaf_count - 1) / tree_fanout);
  for (std::uint64_t leaf = leaf_count_; leaf < leaf_count; ++leaf) mark(leaf);
  leaf_count_ = leaf_count;
  if (shrunk || levels_.back().dirty[0] != 0) root_ = update_group(levels_.size() - 1, 0, hash_leaf);
  return root_;
}

/// Recomputes the dirty digests in a group of 64 siblings and returns the digest of their parent.
Digest HashTree::update_group(std::size_t level, std::uint64_t group, const HashLeaf& hash_leaf) {
  const GrowingArray<Digest>& digests = levels_[level].digests;
  const std::uint64_t count = leaf_count_ == 0 ? 0 : ((leaf_count_ - 1) >> (6 * level)) + 1;
  const std::uint64_t first = group * tree_fanout;
  for (std::uint64_t bits = std::exchange(levels_[level].dirty[group], 0); bits != 0; bits &= bits - 1) {
    const std::uint64_t index = first + static_cast<std::uint64_t>(std::countr_zero(bits));
    if (level > 0) {
      digests[index] = update_group(level - 1, index, hash_leaf);
    } else if (index < count) {
      digests[index] = hash_leaf(index);
    }
  }
  if (first >= count) return {};
  if (count == 1) return digests[0];  // This digest is the root. The higher levels are only reserved.
  return tree_node({&digests[first], std::min(tree_fanout, count - first)}, static_cast<unsigned>(level + 1));
}

}  // namespace lockstep
