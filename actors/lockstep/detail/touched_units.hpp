// SPDX-License-Identifier: Apache-2.0
#pragma once

#include <algorithm>
#include <cstdint>
#include <span>
#include <vector>

namespace lockstep::detail {

/// The parts of an actor's memory that may have changed, as a set of 16-byte units.
struct TouchedUnits {
  static constexpr std::uint64_t unit_bytes = 16;

  /// An array of `count` elements of `slot_bytes` each, which starts at byte `offset`. The elements are numbered from
  /// `first`.
  struct Slots {
    std::uint64_t offset, slot_bytes, first, count;
  };

  std::vector<std::uint64_t> units;  ///< Byte offsets divided by unit_bytes, in ascending order.

  /// Returns the elements of `units` that overlap a range of bytes.
  [[nodiscard]] std::span<const std::uint64_t> within(std::uint64_t offset, std::uint64_t bytes) const {
    if (bytes == 0) return {};
    return {std::ranges::lower_bound(units, offset / unit_bytes),
            std::ranges::upper_bound(units, (offset + bytes - 1) / unit_bytes)};
  }

  /// Appends to `numbers` the number of each array element that overlaps memory that may have changed.
  void add_slots(const Slots& slots, std::vector<std::uint64_t>& numbers) const {
    std::uint64_t next = 0;
    for (const std::uint64_t unit : within(slots.offset, slots.count * slots.slot_bytes)) {
      const std::uint64_t begin = std::max(unit * unit_bytes, slots.offset) - slots.offset;
      const std::uint64_t end = (unit + 1) * unit_bytes - slots.offset;
      next = std::max(next, begin / slots.slot_bytes);
      for (; next < slots.count && next * slots.slot_bytes < end; ++next) numbers.push_back(slots.first + next);
    }
  }
};

}  // namespace lockstep::detail
