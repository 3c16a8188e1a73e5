// SPDX-License-Identifier: Apache-2.0
#pragma once

/// Lists the actors of one executor whose upgraded() handler is due, with one bit for each arena. It is derived from
/// the actors' headers. The numbers of the arenas are part of the state, so last() is the same on every replica.
///
/// Executor thread only, except for size().

#include <bit>
#include <cstddef>
#include <cstdint>
#include <vector>

#include "base/metrics.hpp"
#include "runtime/memory/shard_memory.hpp"

namespace lockstep {

class UpgradeQueue {
 public:
  [[nodiscard]] std::uint64_t size() const { return size_.value(); }
  [[nodiscard]] bool empty() const { return size() == 0; }

  /// `index` may be ShardMemory::none.
  [[nodiscard]] bool contains(std::uint32_t shard, std::uint32_t index) const {
    return shard < words_.size() && index / 64 < words_[shard].size() && (words_[shard][index / 64] & bit(index)) != 0;
  }
  /// Returns the highest number of a shard's listed arenas, or ShardMemory::none.
  [[nodiscard]] std::uint32_t last(std::uint32_t shard) const {
    if (shard >= words_.size() || words_[shard].empty()) return ShardMemory::none;
    const auto leading_zeros = static_cast<std::size_t>(std::countl_zero(words_[shard].back()));
    return static_cast<std::uint32_t>(64 * words_[shard].size() - 1 - leading_zeros);
  }

  void add(std::uint32_t shard, std::uint32_t index) {
    if (contains(shard, index)) return;
    if (shard >= words_.size()) words_.resize(shard + 1);
    if (index / 64 >= words_[shard].size()) words_[shard].resize(index / 64 + 1);
    words_[shard][index / 64] |= bit(index);
    size_.add();
  }
  /// Returns false if the arena was not listed.
  bool erase(std::uint32_t shard, std::uint32_t index) {
    if (!contains(shard, index)) return false;
    std::vector<std::uint64_t>& words = words_[shard];
    words[index / 64] &= ~bit(index);
    while (!words.empty() && words.back() == 0) words.pop_back();
    size_.set(size() - 1);
    return true;
  }
  /// Call when a shard gives an arena another number.
  void renumber(std::uint32_t shard, std::uint32_t from, std::uint32_t to) {
    if (erase(shard, from)) add(shard, to);
  }

 private:
  [[nodiscard]] static std::uint64_t bit(std::uint32_t index) { return std::uint64_t{1} << index % 64; }

  std::vector<std::vector<std::uint64_t>> words_;  // By shard. The last word of each is not 0.
  Counter size_;
};

}  // namespace lockstep
