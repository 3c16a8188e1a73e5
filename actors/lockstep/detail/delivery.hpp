// SPDX-License-Identifier: Apache-2.0
#pragma once

#include <cstddef>
#include <cstdint>
#include <span>

#include "lockstep/detail/effects.hpp"
#include "lockstep/detail/requester.hpp"
#include "lockstep/detail/timers.hpp"

namespace lockstep {

/// The message type under which an actor's upgraded() handler runs. No message has it.
inline constexpr const char* upgrade_message_name = "upgraded()";
inline constexpr std::uint32_t upgrade_message_type = name_id(upgrade_message_name);

/// A message to pass to a handler, and its cause. The handler's effects inherit the cause.
struct Delivery {
  Address target = {};
  std::uint32_t message_type = 0;
  std::uint32_t origin = 0;                 ///< Shard that received the client's request.
  std::span<const std::byte> payload = {};  ///< 16-byte aligned, and followed by zeros up to a multiple of 16.
  /// Sequence number of the record that caused the message. If a timer caused it, that of the batch's first record.
  std::uint64_t cause_seq = 0;
  std::int64_t stamp_ns = 0;  ///< Time that the handler sees as now(), unless the actor already saw a later time.
  Requester requester = {};   ///< None if a timer caused the message.
  std::uint64_t request = 0;  ///< With `cause_seq`, identifies the cause: the request's number, or a hash of the timer.
  Principal principal = anonymous;
  Address sender = {};
  TimerId timer = TimerId::none;  ///< The timer that fired, or that scheduled a MessageRole::retry.
  MessageRole role = MessageRole::plain;
  /// True if the original request or timer has caused more messages than Limits::cascade_bytes allows.
  bool is_runaway = false;
  TrapKind failure = TrapKind::none;  ///< Why the called actor failed, if this message reports a failed call.
  bool is_invoked = false;            ///< `sender` runs this handler with Transaction::invoke().
  ExpectedAnswer answer = {};         ///< Set for a call and for its outcome.
  std::span<const std::byte> call_request = {};  ///< In an outcome, the message that the caller sent.

  /// Returns true if this message brings the result of a Context::call() back to the caller. `payload` then holds the
  /// answer, but `message_type` is the type of `call_request`.
  [[nodiscard]] bool is_outcome() const { return role >= MessageRole::outcome; }
  [[nodiscard]] bool is_timer() const { return timer != TimerId::none; }
  [[nodiscard]] bool is_upgrade() const { return message_type == upgrade_message_type; }
};

}  // namespace lockstep
