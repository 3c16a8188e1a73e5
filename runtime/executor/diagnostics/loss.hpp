// SPDX-License-Identifier: Apache-2.0
#pragma once

/// A message from send() is *lost* if its handler does not commit: no caller gets an outcome, and nothing retries it. A
/// Loss counts such messages for one handler and one kind of trap. A snapshot stores it in this layout:
///
///      0            4              8      9      24      32      48       64
///     +------------+--------------+------+------+-------+-------+--------+
///     | actor type | message type | trap | zero | count | first | latest |
///     +------------+--------------+------+------+-------+-------+--------+
///
/// All functions are pure.

#include <cstddef>
#include <cstdint>
#include <tuple>

#include "journal/format/invocation_id.hpp"
#include "lockstep/trap.hpp"

namespace lockstep {

struct Loss {
  /// The most Losses of one shard. The last is the *overflow*, which counts the messages that fit no other.
  static constexpr std::size_t max_per_shard = 64;

  std::uint32_t actor_type = 0;    ///< Of the receiver. 0 in the overflow.
  std::uint32_t message_type = 0;  ///< 0 in the overflow.
  TrapKind trap = TrapKind::none;  ///< `none` in the overflow.
  std::uint8_t zero[15] = {};
  std::uint64_t count = 0;
  InvocationId first = {};   ///< The lowest ID of an invocation that has failed.
  InvocationId latest = {};  ///< The highest such ID.

  /// Returns what the counted messages have in common.
  [[nodiscard]] auto key() const { return std::tuple(actor_type, message_type, trap); }
  [[nodiscard]] bool is_overflow() const { return trap == TrapKind::none; }
  bool operator==(const Loss&) const = default;
};
static_assert(sizeof(Loss) == 64 && offsetof(Loss, message_type) == 4 && offsetof(Loss, trap) == 8);
static_assert(offsetof(Loss, count) == 24 && offsetof(Loss, first) == 32 && offsetof(Loss, latest) == 48);

}  // namespace lockstep
