// SPDX-License-Identifier: Apache-2.0
#include "base/eviction.hpp"

#include <algorithm>
#include <array>
#include <bit>
#include <functional>
#include <utility>

namespace lockstep {
namespace {

/// Orders holders from the least to the most recently used.
constexpr auto recency_of = [](const SlotHolder& holder) { return std::pair(holder.last_use_ns, holder.id); };

/// Keeps the `count` entries that have the lowest keys.
template <class Entry, class Key>
void keep_lowest(std::vector<Entry>& entries, std::size_t count, Key key_of) {
  std::ranges::nth_element(entries, entries.begin() + static_cast<std::ptrdiff_t>(count), {}, key_of);
  entries.resize(count);
}

/// Keeps the holders of the `count` largest sources. The source that has been idle for longest wins a tie.
void keep_largest_sources(std::vector<SlotHolder>& holders, std::size_t count) {
  struct Source {
    std::uint32_t count = 0;
    std::uint32_t latest = 0;  // The index of its most recently used holder.
  };
  std::vector<Source> sources(std::bit_ceil(2 * holders.size()));  // A hash table with linear probing.
  const std::size_t mask = sources.size() - 1;
  for (std::uint32_t index = 0; index != holders.size(); ++index) {
    const SlotHolder& holder = holders[index];
    std::size_t at = (holder.source * 0x9E3779B97F4A7C15U) >> std::countl_zero(mask);
    while (sources[at].count != 0 && holders[sources[at].latest].source != holder.source) at = (at + 1) & mask;
    Source& source = sources[at];
    if (source.count == 0 || recency_of(holder) > recency_of(holders[source.latest])) source.latest = index;
    ++source.count;
  }
  const auto rank_of = [&](const Source& source) {
    return std::pair(~source.count, recency_of(holders[source.latest]));
  };
  std::erase_if(sources, [](const Source& source) { return source.count == 0; });
  if (sources.size() <= count) return;
  keep_lowest(sources, count, rank_of);
  std::vector<std::uint64_t> kept(count);
  std::ranges::transform(sources, kept.begin(), [&](const Source& source) { return holders[source.latest].source; });
  std::ranges::sort(kept);
  std::erase_if(holders, [&](const SlotHolder& holder) { return !std::ranges::binary_search(kept, holder.source); });
}

/// Keeps the largest group of holders with a similar number of uses. The least used group wins a tie.
void keep_largest_group(std::vector<SlotHolder>& holders) {
  std::array<std::size_t, use_group(UINT64_MAX) + 1> sizes = {};
  for (const SlotHolder& holder : holders) ++sizes[use_group(holder.uses)];
  const auto largest = static_cast<std::size_t>(std::ranges::max_element(sizes) - sizes.begin());
  std::erase_if(holders, [&](const SlotHolder& holder) { return use_group(holder.uses) != largest; });
}

std::vector<SlotHolder> victims_of_largest_source(std::vector<SlotHolder> holders) {
  keep_largest_sources(holders, 1);
  keep_largest_group(holders);
  keep_lowest(holders, holders.size() / 2 + 1, [](const SlotHolder& holder) { return ~holder.id; });
  keep_lowest(holders, holders.size() / 64 + 1, recency_of);
  std::ranges::sort(holders, {}, recency_of);
  return holders;
}

}  // namespace

std::vector<SlotHolder> choose_slot_victims(std::vector<SlotHolder> holders, std::size_t min_victims) {
  const auto is_reserved = [](const SlotHolder& holder) { return holder.is_reserved; };
  const auto reserved = static_cast<std::uint64_t>(std::ranges::count_if(holders, is_reserved));
  if (is_within_reserve(reserved, holders.size())) std::erase_if(holders, is_reserved);
  if (min_victims > 1) keep_largest_sources(holders, min_victims);
  std::vector<SlotHolder> victims;
  while (!holders.empty()) {
    const std::vector<SlotHolder> chosen = victims_of_largest_source(holders);
    victims.append_range(chosen);
    if (victims.size() >= min_victims) break;
    std::erase_if(holders, [&](const SlotHolder& holder) {
      return std::ranges::binary_search(chosen, recency_of(holder), {}, recency_of);
    });
  }
  return victims;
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
