// SPDX-License-Identifier: Apache-2.0
#include "lockstep/detail/hash_buckets.hpp"

#include "lockstep/detail/found_entries.hpp"

namespace lockstep::detail {

namespace {

constexpr std::uint64_t min_buckets_per_node = 2;
constexpr std::uint64_t max_buckets_per_node = 8;
/// A table that shrinks keeps the segments below this bucket, so a small table can fill and empty without allocating
/// them.
constexpr std::uint32_t min_freed_bucket = 1024;

/// Makes `to`, which must be null, point to the chain that starts at `from`, and sets `from` to null.
void move_chain(const BlockRef& from, const BlockRef& to) {
  if (!from.is_null()) swap_saved(from, to);
}

}  // namespace

BlockRef HashBuckets::next_chain(std::uint32_t hash) const {
  for (;;) {
    // Increment the bucket number in reversed bit order: set its highest zero bit and clear the bits above.
    const std::uint32_t bit = std::bit_floor(~hash & mask_for(hash));
    if (bit == 0) return {};
    hash = (hash & (bit - 1)) | bit;
    if (const BlockRef head = chain(hash); !head.is_null()) return head;
  }
}

void HashBuckets::prepare_insert() {
  if (directory_.is_null()) {
    directory_ = allocate_block(sizeof(HashDirectory));
    writable(directory().secret) = thread_hash_secret;
  }
  while (buckets_ < min_buckets_per_node * (size_ + 1)) add_bucket();
}

void HashBuckets::insert(const BlockRef& slot, BlockRef ref, std::uint32_t hash) {
  writable(node(ref)) = {slot, hash};
  writable(slot) = ref;
  if (size_++ == 0 || is_before(hash, first_hash_)) first_hash_ = hash;
}

void HashBuckets::erase(const BlockRef& slot) {
  found_entries.clear();

  const BlockRef ref = slot;
  if (node(ref).hash == first_hash_ && ref == first()) first_hash_ = size_ == 1 ? 0 : node(next(ref)).hash;
  writable(slot) = node(ref).next;
  --size_;
  while (buckets_ > max_buckets_per_node * (size_ + 1)) remove_bucket();
}

void HashBuckets::free_all(void (*free_node)(BlockRef)) const noexcept {
  if (directory_.is_null()) return;
  found_entries.clear();

  for (std::uint32_t index = 0; index < buckets_; ++index) {
    for (BlockRef ref = bucket(index); !ref.is_null();) free_node(std::exchange(ref, node(ref).next));
  }
  for (std::uint32_t segment = 0; segment < directory_refs && !segments()[segment].is_null(); ++segment) {
    free_block(segments()[segment], segment_bytes(segment));
  }
  free_block(directory_, sizeof(HashDirectory));
}

/// When the table grows, the new bucket `index` takes over the tail of a lower bucket's chain. Returns the reference in
/// the lower chain where that tail starts. When the table shrinks, the tail is reattached at the same reference.
const BlockRef& HashBuckets::split_point(std::uint32_t index) const {
  const std::uint32_t bit = std::bit_floor(index);
  const BlockRef* slot = &bucket(index - bit);
  while (!slot->is_null() && (node(*slot).hash & bit) == 0) slot = &node(*slot).next;
  return *slot;
}

void HashBuckets::add_bucket() {
  const std::uint32_t segment = segment_of(buckets_);
  if (segments()[segment].is_null()) writable(segments()[segment]) = allocate_block(segment_bytes(segment));
  move_chain(split_point(buckets_), bucket(buckets_));
  ++buckets_;
}

void HashBuckets::remove_bucket() {
  move_chain(bucket(buckets_ - 1), split_point(buckets_ - 1));
  --buckets_;
  if (buckets_ < min_freed_bucket || index_in_segment(buckets_) != 0) return;
  // A table from version 0.4.0 can have several unused segments.
  for (std::uint32_t segment = segment_of(buckets_); segment < directory_refs && !segments()[segment].is_null();
       ++segment)
    free_block(std::exchange(writable(segments()[segment]), {}), segment_bytes(segment));
}

}  // namespace lockstep::detail
