// SPDX-License-Identifier: Apache-2.0
#pragma once

/// A member is in one of three states: it is serving, it is catching up by itself, or it needs an operator. The reason
/// for either of the last two is a Condition. All functions are pure.

#include <cstdint>
#include <span>
#include <string_view>
#include <vector>

#include "server/admin/node_status.hpp"

namespace lockstep {

/// The most serious comes first.
enum class Condition : std::uint8_t {
  // These need an operator.
  unreachable,  ///< Only a command can tell.
  failed,
  fenced,
  halted,
  disk_full,
  memory_full,
  stalled,
  not_a_member,
  lost_writes,
  corrupt_journal,
  wrong_clock,
  // These end by themselves.
  replaying,
  repairing,
  recovering,
  fetching_snapshot,
  no_leader,
  behind,
};

[[nodiscard]] constexpr bool needs_operator(Condition condition) {
  return condition < Condition::replaying;
}

/// Returns the conditions in their order. A serving member has none.
[[nodiscard]] std::vector<Condition> conditions_of(const NodeStatus& status);

/// Returns "serving", "catching_up" or "needs_operator". `conditions` must be in their order.
[[nodiscard]] std::string_view state_name(std::span<const Condition> conditions);
/// Returns the name of the enumerator.
[[nodiscard]] std::string_view reason_name(Condition condition);

}  // namespace lockstep
