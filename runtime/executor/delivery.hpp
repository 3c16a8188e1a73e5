// SPDX-License-Identifier: Apache-2.0
#pragma once

#include <cstddef>
#include <cstdint>
#include <span>

#include "lockstep/detail/effects.hpp"

namespace lockstep {

/// A message to pass to a handler.
struct Delivery {
  Address target = {};
  std::uint32_t message_type = 0;
  std::span<const std::byte> payload = {};  ///< 16-byte aligned.
  std::uint64_t cause_seq = 0;
  std::int64_t stamp_ns = 0;  ///< Time that the handler sees as now(), unless the actor already saw a later time.
  Address sender = {};
  /// True if the original request or timer has caused more undelivered messages than Limits::cascade_bytes allows. To
  /// stop that growth, the handler may send only one new message.
  bool is_runaway = false;
  std::uint64_t session = 0;
  std::uint64_t request = 0;
  std::uint32_t origin = 0;  ///< Shard that received the client's request.
  MessageRole role = MessageRole::plain;
  bool is_timer = false;
  TrapKind failure = TrapKind::none;  ///< Why the called actor failed, if this message reports a failed call.
  std::uint64_t call = 0;             ///< Id of the call within the calling actor, or of the timer that fired.
  Principal principal = anonymous;

  /// Returns true if this message brings the result of a Context::call() back to the caller. `payload` then holds the
  /// answer, but `message_type` is the type of the request that the caller sent.
  [[nodiscard]] bool is_outcome() const { return role == MessageRole::outcome || role == MessageRole::retry; }
};

}  // namespace lockstep
