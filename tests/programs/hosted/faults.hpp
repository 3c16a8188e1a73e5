// SPDX-License-Identifier: Apache-2.0
#pragma once

/// The faults that plant.sed puts into the book. The environment variable HOSTED_FAULT selects one.
///
///     newest_first             Release 1 fills orders as release 2 does.
///     cannot_save              If the best bid is 13, save() throws. If it is 666, save() crashes.
///     cannot_load              The constructor of release 2 throws if the saved form has orders.
///     lost_unit                A partial fill of a paired order takes one unit too many from it.
///     lost_turnover            The constructor ignores the turnover.
///     pointer_order            cancel_all() iterates over a container that is ordered by pointer.
///     unchecked_pointer_order  There is no checksum, and cancel_all() cancels only the order with the lowest address.
///     calls                    The constructor, save() and checksum() make system calls.
///     double_volume            A fill counts twice in the turnover, which the checksum does not cover.
///     unsavable_pair           save() throws for a paired order.
///     loads_wrong_level        The constructor gives each level a wrong quantity.
///     change_outside_apply     The handler of Cancel changes the other orders through pointers.

#include <unistd.h>

#include <cstdint>
#include <cstdlib>
#include <map>
#include <stdexcept>
#include <string_view>
#include <vector>

namespace hosted {

inline const std::string_view fault = [] {
  const char* const name = std::getenv("HOSTED_FAULT");
  return name == nullptr ? "" : name;
}();

inline void write_through_wild_pointer() {
  *reinterpret_cast<volatile int*>(0x4000'0000) = 1;
}

inline void before_save(std::int64_t best_bid) {
  if (fault != "cannot_save") return;
  if (best_bid == 13) throw std::runtime_error("an unlucky price");
  if (best_bid == 666) write_through_wild_pointer();
}

inline void before_construction(std::uint64_t orders) {
  if (fault == "cannot_load" && HOSTED_RELEASE == 2 && orders != 0) throw std::runtime_error("an unknown order");
}

std::vector<std::uint64_t> by_address(std::vector<std::uint64_t> ids, const auto& orders) {
  std::map<const void*, std::uint64_t> sorted;
  for (const std::uint64_t id : ids) sorted.emplace(orders.at(id).get(), id);
  ids.clear();
  for (const auto& [order, id] : sorted) ids.push_back(id);
  return ids;
}

void after_load(const auto& book) {
  if (fault == "calls") getuid();
  if (fault == "loads_wrong_level") book.for_each([](const auto& order) { order.level->quantity += 1; });
}

}  // namespace hosted
