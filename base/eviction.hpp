// SPDX-License-Identifier: Apache-2.0
#pragma once

/// Chooses which clients to evict when a resource, such as connections or memory, runs out. Several clients may share a
/// credential or an IP address, so the choice depends on each client's behaviour as well as its identity. Both
/// functions are pure, and ignore the order of their input. They choose several victims at once, which amortises the
/// cost of listing all clients.

#include <algorithm>
#include <bit>
#include <cstddef>
#include <cstdint>
#include <vector>

namespace lockstep {

/// A connection, session or similar object that occupies one entry (slot) of a table of limited size.
struct SlotHolder {
  std::uint64_t id = 0;      ///< Unique, and higher for a newer holder.
  std::uint64_t source = 0;  ///< The client's principal, a hash of its IP address, or 0 if unknown.
  std::uint64_t uses = 0;    ///< How often the client has used the slot.
  std::int64_t last_use_ns = 0;
  bool is_reserved = false;  ///< The client is a principal of the credentials file.
};

/// Returns the same number for all holders that have a similar number of `uses`. It is below 10.
[[nodiscard]] constexpr std::size_t use_group(std::uint64_t uses) {
  return static_cast<std::size_t>(std::bit_width(std::min<std::uint64_t>(uses, 256)));
}

/// Returns true if `reserved` of `all` slots are within the reserve, so that only the other slots may be evicted.
[[nodiscard]] constexpr bool is_within_reserve(std::uint64_t reserved, std::uint64_t all) {
  return 2 * reserved <= all;
}

/// Returns the holders to evict: at least `min_victims`, and at most about 1% of `holders` more. `holders` must not be
/// empty.
///
/// Reserved holders are spared while they have at most half of the slots. The candidates are then narrowed in four
/// steps: to the `source` with the most holders (the idlest of several), to the largest group with a similar number of
/// `uses`, to the newer half of that group, and to the least recently used. A flood of new connections or sessions
/// therefore evicts its own members instead of established clients. The steps take linear time on average, and repeat
/// until there are enough victims.
[[nodiscard]] std::vector<SlotHolder> choose_slot_victims(std::vector<SlotHolder> holders, std::size_t min_victims = 1);

struct MemoryHolder {
  std::uint64_t id = 0;  ///< Unique.
  std::uint64_t bytes = 0;
  std::int64_t stalled_ns = 0;  ///< Time since the client last made progress.
};

/// Returns the holders to evict so that the others use at most 7/8 of `limit_bytes`. Holders with the largest product
/// of size and stalled time are chosen first. A holder that uses no more than an equal share of that target is never
/// chosen.
///
/// The result affects replicated state (SessionTable), so changing this function changes how journals replay.
[[nodiscard]] std::vector<MemoryHolder> choose_memory_victims(std::vector<MemoryHolder> holders,
                                                              std::uint64_t limit_bytes);

}  // namespace lockstep
