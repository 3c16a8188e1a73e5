// SPDX-License-Identifier: Apache-2.0
#include "runtime/executor/sessions/reply_holdings.hpp"

#include <algorithm>
#include <bit>
#include <utility>

namespace lockstep {

ReplyHoldings::ReplyHoldings(const Genesis& genesis)
    : hash_(genesis.hash_secret), max_buckets_(std::bit_floor(genesis.reply_bytes / (2 * sizeof(ReplyChunk)))) {
  entries_.reserve(size_);
}

[[gnu::noinline]] std::uint32_t ReplyHoldings::insert_part(Principal principal, std::uint32_t place) {
  reclaim();
  if (2 * std::uint64_t{size_} > buckets_.size() && buckets_.size() < max_buckets_) add_buckets();
  std::uint32_t total = find(principal, total_place);
  if (total == none) total = insert({.principal = principal, .place = total_place});
  ++entries_[total].parts;
  return insert({.principal = principal, .place = place, .total = total});
}

std::uint32_t ReplyHoldings::insert(const Entry& entry) {
  if (free_ == none) {
    free_ = size_;
    ++size_;
    entries_.reserve(size_);
  }
  const std::uint32_t index = std::exchange(free_, entries_[free_].next);
  entries_[index] = entry;
  entries_[index].next = std::exchange(bucket_of(entry), index);
  return index;
}

void ReplyHoldings::erase(std::uint32_t index) {
  std::uint32_t* link = &bucket_of(entries_[index]);
  while (*link != index) link = &entries_[*link].next;
  *link = entries_[index].next;
  entries_[index] = {.next = std::exchange(free_, index)};
}

/// Frees the empty parts among the next few entries. An insertion adds at most two entries, so one pass over the table
/// leaves at most a quarter of it to reclaim.
void ReplyHoldings::reclaim() {
  constexpr std::uint32_t kept_entries = 16'384;
  constexpr int entries_per_insertion = 8;
  if (size_ < kept_entries) return;
  for (int i = 0; i != entries_per_insertion; ++i) {
    last_checked_ = (last_checked_ + 1) % size_;
    const std::uint32_t total = entries_[last_checked_].total;
    if (total == none || entries_[last_checked_].bytes != 0) continue;
    erase(last_checked_);
    --entries_[total].parts;
    if (entries_[total].parts == 0) erase(total);
  }
}

/// Grows the index by a large factor, so that it has its final size while there are few entries to move.
void ReplyHoldings::add_buckets() {
  buckets_.assign(std::min<std::uint64_t>(32 * buckets_.size(), max_buckets_), none);
  bucket_mask_ = buckets_.size() - 1;
  for (std::uint32_t index = 0; index != size_; ++index) {
    Entry& entry = entries_[index];
    if (entry.place != free_place) entry.next = std::exchange(bucket_of(entry), index);
  }
}

std::optional<HolderRanking> ReplyHoldings::rank(std::uint64_t used_bytes) {
  constexpr std::uint32_t entries_per_call = 32'768;
  for (const std::uint32_t end = std::min(next_ranked_ + entries_per_call, size_); next_ranked_ != end;
       ++next_ranked_) {
    const Entry& entry = entries_[next_ranked_];
    if (entry.place == total_place && entry.principal != anonymous) ranking_.add({entry.principal, entry.bytes});
  }
  if (next_ranked_ != size_) return std::nullopt;
  ranking_.add({anonymous, used_bytes - counted_bytes_ + entries_[find(anonymous, total_place)].bytes});
  next_ranked_ = 0;
  return std::exchange(ranking_, {});
}

}  // namespace lockstep
