// SPDX-License-Identifier: Apache-2.0
#include "base/eviction.hpp"

#include <algorithm>
#include <bit>
#include <functional>
#include <map>
#include <utility>

namespace lockstep {
namespace {

/// Keeps only the holders that have the most frequent key. The lowest key wins a tie.
void keep_largest_group(std::vector<SlotHolder>& holders, std::uint64_t (*key_of)(const SlotHolder&)) {
  std::map<std::uint64_t, std::size_t> sizes;
  for (const SlotHolder& holder : holders) ++sizes[key_of(holder)];
  const auto largest = std::ranges::max_element(sizes, {}, [](const auto& group) { return group.second; });
  std::erase_if(holders, [&](const SlotHolder& holder) { return key_of(holder) != largest->first; });
}

/// Keeps the `count` holders that have the lowest keys, in ascending order.
template <class Key>
void keep_lowest(std::vector<SlotHolder>& holders, std::size_t count, Key key_of) {
  std::ranges::sort(holders, {}, key_of);
  holders.resize(count);
}

}  // namespace

std::vector<SlotHolder> choose_slot_victims(std::vector<SlotHolder> holders) {
  keep_largest_group(holders, [](const SlotHolder& holder) { return holder.source; });
  keep_largest_group(
      holders, [](const SlotHolder& holder) { return std::bit_floor(std::min<std::uint64_t>(holder.uses, 256)); });
  keep_lowest(holders, holders.size() / 2 + 1, [](const SlotHolder& holder) { return ~holder.id; });
  keep_lowest(holders, holders.size() / 64 + 1,
              [](const SlotHolder& holder) { return std::pair(holder.last_use_ns, holder.id); });
  return holders;
}

std::vector<MemoryHolder> choose_memory_victims(std::vector<MemoryHolder> holders, std::uint64_t limit_bytes) {
  const std::uint64_t target_bytes = limit_bytes / 8 * 7;
  std::uint64_t total_bytes = 0;
  for (const MemoryHolder& holder : holders) total_bytes += holder.bytes;
  std::ranges::sort(holders, std::greater{}, [](const MemoryHolder& holder) {
    // Stalls below 10 ms are normal, so they all count as 10 ms. The one-hour cap prevents overflow in the product.
    const auto stalled_ms = std::clamp<std::int64_t>(holder.stalled_ns / 1'000'000, 10, 3'600'000);
    return std::pair(holder.bytes * static_cast<std::uint64_t>(stalled_ms), holder.id);
  });
  std::vector<MemoryHolder> victims;
  for (const MemoryHolder& holder : holders) {
    if (total_bytes <= target_bytes || holder.bytes <= target_bytes / holders.size()) continue;
    victims.push_back(holder);
    total_bytes -= holder.bytes;
  }
  return victims;
}

}  // namespace lockstep
