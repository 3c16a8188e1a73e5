// SPDX-License-Identifier: Apache-2.0
#pragma once

/// Chooses which clients lose a resource that has run out. The choice also depends on each client's behaviour, because
/// several clients may share a principal or an IP address. Both functions are pure, and ignore the order of their
/// input. They choose several victims at once, which amortises the cost of listing all holders.

#include <cstdint>
#include <vector>

namespace lockstep {

/// The holder of one slot in a table, such as a connection or a session.
struct SlotHolder {
  std::uint64_t id = 0;      ///< Unique, and higher for a newer holder.
  std::uint64_t source = 0;  ///< The client's principal, a hash of its IP address, or 0 if unknown.
  std::uint64_t uses = 0;    ///< How often the client has used the slot.
  std::int64_t last_use_ns = 0;
};

/// Returns at least one and at most about 1% of `holders`, which must not be empty.
///
/// The victims belong to the source with the most slots, and to its largest group with a similar number of uses. They
/// are the least recently used of that group's newer half. A flood of new holders therefore evicts its own members.
[[nodiscard]] std::vector<SlotHolder> choose_slot_victims(std::vector<SlotHolder> holders);

struct MemoryHolder {
  std::uint64_t id = 0;  ///< Unique.
  std::uint64_t bytes = 0;
  std::int64_t stalled_ns = 0;  ///< Time since the client last made progress.
};

/// Returns the holders to evict so that the others use at most 7/8 of `limit_bytes`. Victims are taken in order of size
/// multiplied by stalled time. A holder that uses no more than an equal share is never chosen.
///
/// The result affects replicated state (SessionTable), so changing this function changes how journals replay.
[[nodiscard]] std::vector<MemoryHolder> choose_memory_victims(std::vector<MemoryHolder> holders,
                                                              std::uint64_t limit_bytes);

}  // namespace lockstep
