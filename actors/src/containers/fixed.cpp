// SPDX-License-Identifier: Apache-2.0
#include "lockstep/fixed.hpp"

#include <algorithm>
#include <numeric>
#include <utility>

namespace lockstep::detail {

std::vector<std::int64_t> split_units(std::int64_t units, std::span<const Int128> weights) {
  const Int128 total_weight = std::accumulate(weights.begin(), weights.end(), Int128{0});
  if (total_weight == 0 || std::ranges::min(weights) < 0)
    throw std::domain_error("lockstep::Fixed: split() needs a positive weight, and no negative one");

  const Int128 sign = units < 0 ? -1 : 1;
  const Int128 magnitude = sign * units;
  std::vector<std::int64_t> parts;
  std::vector<std::pair<Int128, std::size_t>> claims;  // The negated remainder and the index of each part.
  Int128 left_over = magnitude;
  for (const Int128 weight : weights) {
    const Int128 share = magnitude * weight / total_weight;
    claims.emplace_back(-(magnitude * weight % total_weight), parts.size());
    parts.push_back(static_cast<std::int64_t>(sign * share));
    left_over -= share;
  }

  std::ranges::sort(claims);
  for (std::size_t i = 0; i != static_cast<std::size_t>(left_over); ++i)
    parts[claims[i].second] += static_cast<std::int64_t>(sign);
  return parts;
}

}  // namespace lockstep::detail
