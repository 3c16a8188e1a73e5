// SPDX-License-Identifier: Apache-2.0
#pragma once

/// The principals that hold the most of a resource that all clients share. The thread that owns the resource publishes
/// them about once a second, and the admin port reads them.

#include <algorithm>
#include <array>
#include <cstddef>
#include <cstdint>
#include <mutex>
#include <span>

#include "lockstep/address.hpp"

namespace lockstep {

struct Holding {
  Principal principal = anonymous;
  std::uint64_t amount = 0;  ///< In the unit of the resource.
};

/// Keeps the largest of the holdings that it is given. Never allocates.
class HolderRanking {
 public:
  /// Call once for each principal.
  void add(const Holding& holding) {
    if (holding.amount <= largest_.back().amount) return;

    std::size_t place = largest_.size() - 1;
    for (; place > 0 && largest_[place - 1].amount < holding.amount; --place) largest_[place] = largest_[place - 1];
    largest_[place] = holding;
  }
  /// Returns the holdings in descending order.
  [[nodiscard]] std::span<const Holding> largest() const {
    return {largest_.begin(), std::ranges::find(largest_, std::uint64_t{0}, &Holding::amount)};
  }

 private:
  std::array<Holding, 8> largest_ = {};
};

/// Thread-safe.
class LargestHolders {
 public:
  void publish(const HolderRanking& ranking) {
    const std::lock_guard lock(mutex_);
    ranking_ = ranking;
  }
  [[nodiscard]] HolderRanking read() const {
    const std::lock_guard lock(mutex_);
    return ranking_;
  }

 private:
  mutable std::mutex mutex_;
  HolderRanking ranking_;
};

}  // namespace lockstep
