// SPDX-License-Identifier: Apache-2.0
#pragma once

/// The faults that plant.sed puts into the book. The environment variable HOSTED_FAULT selects one.
///
///     stale_level    A fill of a paired order does not reduce the quantity of its level.
///     pointer_order  cancel_all() iterates over a container that is ordered by pointer.

#include <cstdint>
#include <cstdlib>
#include <map>
#include <string_view>
#include <vector>

namespace hosted {

inline const std::string_view fault = [] {
  const char* const name = std::getenv("HOSTED_FAULT");
  return name == nullptr ? "" : name;
}();

std::vector<std::uint64_t> by_address(std::vector<std::uint64_t> ids, const auto& orders) {
  std::map<const void*, std::uint64_t> sorted;
  for (const std::uint64_t id : ids) sorted.emplace(orders.at(id).get(), id);
  ids.clear();
  for (const auto& [order, id] : sorted) ids.push_back(id);
  return ids;
}

}  // namespace hosted
