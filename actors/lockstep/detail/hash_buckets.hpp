// SPDX-License-Identifier: Apache-2.0
#pragma once

/// HashBuckets is a chained hash table that grows and shrinks one bucket at a time: linear hashing (Litwin, VLDB 1980).
/// The buckets are stored in arrays ("segments") of 8, 16, 32 and so on, which never move.
///
/// Chains are sorted by bit-reversed hash, the "split order" of Shalev and Shavit (JACM 2006). Splitting a bucket thus
/// cuts its chain in two, and the order of all nodes is independent of the number of buckets.

#include <bit>

#include "lockstep/detail/elements.hpp"
#include "lockstep/detail/siphash.hpp"
#include "lockstep/detail/stored_containers.hpp"

namespace lockstep::detail {

/// The secret that a table copies at its first insert. The copy lets a tool search a table without the genesis record.
/// The runtime sets this variable before it runs application code on a thread.
inline constinit thread_local HashSecret thread_hash_secret = test_hash_secret;

/// The header of each entry in a bucket's linked list (its chain).
struct HashNode {
  BlockRef next;
  std::uint32_t hash;
};
static_assert(sizeof(HashNode) == 8);

/// Returns the mask that maps `hash` to a bucket index. The table grows by splitting one bucket at a time (linear
/// hashing), so the mask is one bit wider if the hash's bucket has already been split.
[[nodiscard]] inline std::uint32_t bucket_mask(std::uint32_t hash, std::uint32_t buckets) {
  const std::uint32_t high = std::bit_floor(buckets);
  return (high << static_cast<int>((hash & (high - 1)) < buckets - high)) - 1;
}

class HashBuckets {
 public:
  [[nodiscard]] static const HashNode& node(BlockRef ref) { return *block_at<HashNode>(ref); }
  /// Returns true if `a` is less than `b` when their bits are reversed. This is the table's iteration order.
  [[nodiscard]] static bool is_before(std::uint32_t a, std::uint32_t b) { return (b & (a ^ b) & -(a ^ b)) != 0; }

  [[nodiscard]] std::size_t size() const { return size_; }
  /// Returns the key of the hash function. The table must be non-empty, or prepare_insert() must have been called.
  [[nodiscard]] const HashSecret& secret() const { return directory().secret; }
  /// Returns the head of the chain for `hash`. The table must be non-empty, or prepare_insert() must have been called.
  [[nodiscard]] const BlockRef& chain(std::uint32_t hash) const { return bucket(index_for(hash)); }
  [[nodiscard]] BlockRef first() const { return size_ == 0 ? BlockRef{} : chain(first_hash_); }
  /// Returns the node after `ref` in iteration order, or null.
  [[nodiscard]] BlockRef next(BlockRef ref) const {
    return node(ref).next.is_null() ? next_chain(node(ref).hash) : node(ref).next;
  }
  /// Returns the first node of the next non-empty bucket after the bucket for `hash`, or null.
  [[nodiscard]] BlockRef next_chain(std::uint32_t hash) const;

  /// Grows the table, if necessary, so that it has enough buckets for one more node.
  void prepare_insert();
  /// Inserts the node `ref` into the chain for `hash`. `slot` is the reference in that chain that will point to the
  /// node.
  void insert(const BlockRef& slot, BlockRef ref, std::uint32_t hash);
  /// Unlinks the node that `slot` refers to.
  void erase(const BlockRef& slot);
  /// Frees the buckets, and calls `free_node` for each node.
  void free_all(void (*free_node)(BlockRef)) const noexcept;

 private:
  [[nodiscard]] static std::uint64_t segment_bytes(std::uint32_t segment) {
    return segment_slots(segment) * sizeof(BlockRef);
  }
  [[nodiscard]] const HashDirectory& directory() const { return *block_at<HashDirectory>(directory_); }
  [[nodiscard]] const BlockRef* segments() const { return directory().segments; }
  [[nodiscard]] const BlockRef& bucket(std::uint32_t index) const {
    const std::uint64_t slot = index;  // The compiler then knows that no sum wraps around.
    return block_at<BlockRef>(segments()[segment_of(slot)])[index_in_segment(slot)];
  }
  /// Returns `hash & mask_for(hash)`, in fewer steps.
  [[nodiscard]] std::uint32_t index_for(std::uint32_t hash) const {
    const std::uint32_t wide_mask = UINT32_MAX >> std::countl_zero(buckets_ | 1U);
    const std::uint32_t index = hash & wide_mask;
    return index < buckets_ ? index : hash & wide_mask >> 1U;
  }
  [[nodiscard]] std::uint32_t mask_for(std::uint32_t hash) const { return bucket_mask(hash, buckets_); }
  [[nodiscard]] const BlockRef& split_point(std::uint32_t index) const;
  void add_bucket();
  void remove_bucket();

  BlockRef directory_;  // Points to a HashDirectory.
  std::uint32_t buckets_ = 0;
  std::uint32_t size_ = 0;
  std::uint32_t first_hash_ = 0;  // Hash of the first node in iteration order.
};

}  // namespace lockstep::detail
