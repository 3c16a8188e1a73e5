// SPDX-License-Identifier: Apache-2.0
#pragma once

/// Infinite synthetic message stream for one book. Message n depends only on the seed and n, so threads can generate
/// messages in any order.
///
/// The mix resembles LOBSTER data. Every 40 messages contain 17 limit orders, 17 cancels, 2 reductions and 4 marketable
/// orders. Most orders are short-lived and close to a drifting mid price. Every limit order is eventually cancelled,
/// even if already filled. Some early cancels refer to orders that were never entered.

#include <cstdint>

#include "book_message.hpp"

namespace matching {

class OrderFlow {
 public:
  /// Price increment: one cent, in ticks of 1/10,000 dollar.
  static constexpr std::int64_t price_step = 100;

  explicit OrderFlow(std::uint64_t seed) : seed_(seed) {}

  [[nodiscard]] BookMessage at(std::uint64_t index) const;
  /// Returns the mid price at message `index`, in ticks.
  [[nodiscard]] std::int64_t mid_price_at(std::uint64_t index) const;

 private:
  [[nodiscard]] std::uint64_t random_bits(std::uint64_t stream, std::uint64_t at) const;
  [[nodiscard]] OrderKey key_of(std::uint64_t number) const;
  [[nodiscard]] Entry limit_order(std::uint64_t block, std::uint64_t slot) const;
  [[nodiscard]] Entry marketable_order(std::uint64_t block, std::uint64_t slot) const;

  std::uint64_t seed_;
};

}  // namespace matching
