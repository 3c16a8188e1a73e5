// SPDX-License-Identifier: Apache-2.0
#pragma once

/// Counts the bytes of the ReplyStore that each principal holds in each pool of each shard. The counts are derived from
/// the stored replies, so they are neither hashed nor saved.
///
/// A count of 0 keeps its entry for the principal's next request. Each new entry reclaims a few such entries, so the
/// memory is proportional to the highest number of counts that were in use. Executor thread only.

#include <cstdint>
#include <optional>
#include <vector>

#include "lockstep/address.hpp"
#include "runtime/core/genesis.hpp"
#include "runtime/core/largest_holders.hpp"
#include "runtime/core/principals.hpp"
#include "runtime/executor/sessions/reply_store.hpp"
#include "runtime/memory/growing_buffer.hpp"
#include "runtime/memory/shard_memory.hpp"

namespace lockstep {

class ReplyHoldings {
 public:
  explicit ReplyHoldings(const Genesis& genesis);

  [[nodiscard]] std::uint64_t held(Principal principal, ReplyStore::Pool pool, std::uint32_t shard) const {
    return entries_[find(principal, place_of(pool, shard))].bytes;
  }
  void add(Principal principal, ReplyStore::Pool pool, std::uint32_t shard, std::uint64_t bytes) {
    std::uint32_t index = find(principal, place_of(pool, shard));
    if (index == none) [[unlikely]]
      index = insert_part(principal, place_of(pool, shard));
    Entry& entry = entries_[index];
    entry.bytes += bytes;
    entries_[entry.total].bytes += bytes;
    counted_bytes_ += bytes;
    if (has_reserve(principal)) totals_.service_bytes[pool] += bytes;
    if (is_user(principal)) totals_.user_bytes[pool] += bytes;
  }
  void subtract(Principal principal, ReplyStore::Pool pool, std::uint32_t shard, std::uint64_t bytes) {
    add(principal, pool, shard, -bytes);
  }

  /// Does a bounded part of the search for the largest holders, and returns them when it is complete. The part of
  /// `used_bytes` that no principal holds counts as anonymous.
  [[nodiscard]] std::optional<HolderRanking> rank(std::uint64_t used_bytes);
  [[nodiscard]] std::uint64_t counted_bytes() const { return counted_bytes_; }
  [[nodiscard]] const ReplyTotals& totals() const { return totals_; }
  /// Returns the number of entries, including free ones.
  [[nodiscard]] std::uint32_t capacity() const { return size_; }

 private:
  static constexpr std::uint32_t none = 0;         // The index of an entry that is always empty.
  static constexpr std::uint32_t free_place = 0;   // The place of a free entry.
  static constexpr std::uint32_t total_place = 1;  // The place of the sum of a principal's other entries, its parts.

  struct Entry {
    Principal principal = anonymous;
    std::uint64_t bytes = 0;
    std::uint32_t place = free_place;
    std::uint32_t next = none;   ///< In its bucket, or in the free list.
    std::uint32_t total = none;  ///< For a part, the index of its total.
    std::uint32_t parts = 0;     ///< For a total, the number of its parts.
  };

  [[nodiscard]] static std::uint32_t place_of(ReplyStore::Pool pool, std::uint32_t shard) {
    return total_place + 1 + 2 * shard + pool;
  }
  [[nodiscard]] std::uint32_t find(Principal principal, std::uint32_t place) const {
    std::uint32_t index = buckets_[hash_(principal, place) & bucket_mask_];
    while (index != none && (entries_[index].principal != principal || entries_[index].place != place))
      index = entries_[index].next;
    return index;
  }
  [[nodiscard]] std::uint32_t& bucket_of(const Entry& entry) {
    return buckets_[hash_(entry.principal, entry.place) & bucket_mask_];
  }
  [[nodiscard]] std::uint32_t insert_part(Principal principal, std::uint32_t place);
  [[nodiscard]] std::uint32_t insert(const Entry& entry);
  void erase(std::uint32_t index);
  void reclaim();
  void add_buckets();

  KeyedHash hash_;
  GrowingArray<Entry> entries_;
  std::vector<std::uint32_t> buckets_ = {none};
  std::uint64_t bucket_mask_ = 0;
  std::uint64_t max_buckets_;
  std::uint64_t counted_bytes_ = 0;
  ReplyTotals totals_;
  std::uint32_t size_ = 1;
  std::uint32_t free_ = none;
  std::uint32_t last_checked_ = 0;  // By reclaim().
  std::uint32_t next_ranked_ = 0;
  HolderRanking ranking_;  // Of the entries before next_ranked_.
};

}  // namespace lockstep
