// SPDX-License-Identifier: Apache-2.0
#include "base/connection_slots.hpp"

#include <algorithm>
#include <array>
#include <cmath>
#include <utility>

namespace lockstep {
namespace {

/// A stranger can have many addresses, and then only its input gives it away. The victims therefore come from the
/// largest use group if that is larger than the largest source, which may be a proxy with a few new clients.
std::vector<SlotHolder> choose_stranger_victims(std::vector<SlotHolder> strangers, std::size_t min_victims) {
  std::array<std::ptrdiff_t, use_group(UINT64_MAX) + 1> sizes = {};
  for (const SlotHolder& stranger : strangers) ++sizes[use_group(stranger.uses)];
  const auto largest = static_cast<std::size_t>(std::ranges::max_element(sizes) - sizes.begin());

  std::vector<SlotHolder> victims = choose_slot_victims(strangers, min_victims);
  if (std::ranges::count(strangers, victims.back().source, &SlotHolder::source) >= sizes[largest]) return victims;

  std::erase_if(strangers, [&](const SlotHolder& stranger) { return use_group(stranger.uses) != largest; });
  return choose_slot_victims(std::move(strangers), min_victims);
}

}  // namespace

ConnectionSlots::ConnectionSlots(Limits limits) : limits_(std::move(limits)) {
  limits_.totals->all.fetch_add(limits_.guaranteed_connections, std::memory_order_relaxed);
  limits_.totals->identified.fetch_add(limits_.guaranteed_connections, std::memory_order_relaxed);
}

std::uint32_t ConnectionSlots::guarantee_of(std::uint32_t max_connections, std::uint32_t threads) {
  const std::uint32_t share = max_connections / threads;
  return share - std::min(share, static_cast<std::uint32_t>(4 * std::sqrt(share)));
}

void ConnectionSlots::add(ConnectionKind kind) {
  const auto count = [this](std::uint32_t& own, std::atomic<std::uint32_t>& total) {
    ++own;
    if (own > limits_.guaranteed_connections) total.fetch_add(1, std::memory_order_relaxed);
  };

  count(all_, limits_.totals->all);
  if (kind == ConnectionKind::identified) count(identified_, limits_.totals->identified);
}

void ConnectionSlots::remove(ConnectionKind kind) {
  const auto discount = [this](std::uint32_t& own, std::atomic<std::uint32_t>& total) {
    if (own > limits_.guaranteed_connections) total.fetch_sub(1, std::memory_order_relaxed);
    --own;
  };

  discount(all_, limits_.totals->all);
  if (kind == ConnectionKind::identified) discount(identified_, limits_.totals->identified);
}

bool ConnectionSlots::is_full_for(ConnectionKind kind) const {
  const auto is_full = [this](std::uint32_t own, const std::atomic<std::uint32_t>& total) {
    return own >= limits_.guaranteed_connections && total.load(std::memory_order_relaxed) >= limits_.max_connections;
  };
  if (kind == ConnectionKind::identified) return is_full(identified_, limits_.totals->identified);

  const std::uint32_t extra_slots = std::clamp(limits_.max_connections / 16, 4U, std::uint32_t{max_extra_slots});
  return is_full(all_, limits_.totals->all) && all_ - identified_ >= extra_slots;
}

std::vector<std::uint64_t> choose_connection_victims(ConnectionKind kind, const std::vector<ConnectionHolder>& holders,
                                                     std::uint32_t reserved) {
  std::vector<SlotHolder> candidates;
  for (const ConnectionHolder& holder : holders)
    if (holder.kind == kind) candidates.push_back(holder.usage);

  if (std::ranges::count(candidates, true, &SlotHolder::is_reserved) <= reserved)
    std::erase_if(candidates, [](const SlotHolder& holder) { return holder.is_reserved; });
  if (candidates.empty()) return {};

  constexpr std::size_t most_victims = 16;  // A listener accepts that many connections in a poll.
  const std::size_t min_victims = std::min(candidates.size() / 256 + 1, most_victims);
  const auto choose = kind == ConnectionKind::stranger ? choose_stranger_victims : choose_slot_victims;

  std::vector<std::uint64_t> victims;
  for (const SlotHolder& victim : choose(std::move(candidates), min_victims)) victims.push_back(victim.id);

  std::ranges::sort(victims);
  return victims;
}

}  // namespace lockstep
