// SPDX-License-Identifier: Apache-2.0
#include "tests/simulator/register_history.hpp"

#include <fmt/format.h>

#include <algorithm>

namespace lockstep::testing {
namespace {

/// Summarizes the operations that wrote or read one value: when the first of them ended, and when the last began. If
/// first_end_ns < last_begin_ns, the register must have held the value for the whole time in between.
struct Zone {
  std::int64_t value = 0;
  std::int64_t first_end_ns = RegisterHistory::never;
  std::int64_t last_begin_ns = INT64_MIN;
  std::int64_t written_ns = RegisterHistory::never;  ///< Start time of the write.
  bool seen = false;                                 ///< At least one operation completed.

  [[nodiscard]] bool is_forward() const { return first_end_ns < last_begin_ns; }
  [[nodiscard]] std::int64_t from_ns() const { return std::min(first_end_ns, last_begin_ns); }
  [[nodiscard]] std::int64_t until_ns() const { return std::max(first_end_ns, last_begin_ns); }
};

std::string fault_of(const std::vector<RegisterHistory::Operation>& operations) {
  std::map<std::int64_t, Zone> zones;
  zones[0] = {0, INT64_MIN, INT64_MIN, INT64_MIN, true};
  for (const RegisterHistory::Operation& each : operations) {
    Zone& zone = zones[each.value];
    zone.value = each.value;
    zone.first_end_ns = std::min(zone.first_end_ns, each.end_ns);
    zone.last_begin_ns = std::max(zone.last_begin_ns, each.begin_ns);
    if (each.is_write) zone.written_ns = each.begin_ns;
    zone.seen = zone.seen || each.end_ns != RegisterHistory::never;
  }
  for (const RegisterHistory::Operation& each : operations) {
    const Zone& zone = zones[each.value];
    if (zone.written_ns == RegisterHistory::never)
      return fmt::format("value {} was read but never written", each.value);
    if (each.end_ns < zone.written_ns) return fmt::format("{} was read before it was written", each.value);
  }
  std::vector<Zone> forward;
  std::vector<Zone> backward;
  for (const auto& [value, zone] : zones)
    if (zone.seen) (zone.is_forward() ? forward : backward).push_back(zone);
  std::ranges::sort(forward, {}, &Zone::from_ns);
  for (std::size_t i = 1; i < forward.size(); ++i)
    if (forward[i].from_ns() < forward[i - 1].until_ns())
      return fmt::format("the history requires the register to hold {} and {} at the same time", forward[i - 1].value,
                         forward[i].value);
  for (const Zone& inner : backward) {
    const auto next = std::ranges::upper_bound(forward, inner.from_ns(), {}, &Zone::from_ns);
    if (next == forward.begin()) continue;
    const Zone& outer = *std::prev(next);
    if (outer.from_ns() < inner.from_ns() && inner.until_ns() < outer.until_ns())
      return fmt::format("value {} was observed while the register must have held {}", inner.value, outer.value);
  }
  return {};
}

}  // namespace

void RegisterHistory::add(const Operation& operation) {
  if (operation.is_write || operation.end_ns != never) registers_[operation.key].push_back(operation);
}

std::string RegisterHistory::fault() const {
  for (const auto& [key, operations] : registers_)
    if (std::string found = fault_of(operations); !found.empty()) return fmt::format("register {}: {}", key, found);
  return {};
}

}  // namespace lockstep::testing
