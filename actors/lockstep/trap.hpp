// SPDX-License-Identifier: Apache-2.0
#pragma once

/// A trap is a handler failure: the handler's writes are rolled back and its output is discarded. Every replica must
/// reach the same outcome, so traps depend only on configured limits and never on the host's available resources.

#include <cstdint>
#include <string_view>

namespace lockstep {

enum class TrapKind : std::uint16_t {
  none = 0,
  exception = 1,         ///< The handler threw an exception.
  arena_exhausted = 2,   ///< The actor's arena is full.
  too_many_effects = 3,  ///< Too many sends, replies or timers in one handler call.
  effect_bytes = 4,      ///< One message, or the handler's total output, exceeded a size limit.
  shard_budget = 5,      ///< The shard reached its per-batch limit on sends, replies and timers.
  write_budget = 6,      ///< The handler overwrote more state than the undo log can hold.
  no_handler = 7,        ///< The actor type is unknown or does not receive this message.
  undeclared_send = 8,   ///< The actor sent a message that is not listed in its `Sends`.
  no_actor = 9,          ///< A query was sent to an actor that does not exist.
  skipped = 10,          ///< An operator skipped the message.
  misuse = 11,           ///< The handler violated a precondition of the SDK, as in random_below(0).
  shard_full = 12,       ///< The actors of the shard together reached shard_memory_bytes.
};

/// Returns a human-readable reason why a handler was aborted.
[[nodiscard]] constexpr std::string_view trap_text(TrapKind kind) {
  switch (kind) {
    case TrapKind::none:
      return "no trap";
    case TrapKind::exception:
      return "uncaught exception";
    case TrapKind::arena_exhausted:
      return "actor arena is full";
    case TrapKind::too_many_effects:
      return "too many effects";
    case TrapKind::effect_bytes:
      return "effect size limit exceeded";
    case TrapKind::shard_budget:
      return "shard effect budget exhausted for this batch";
    case TrapKind::write_budget:
      return "write budget exceeded";
    case TrapKind::no_handler:
      return "no handler for this message";
    case TrapKind::undeclared_send:
      return "message type is not listed in Sends";
    case TrapKind::no_actor:
      return "no such actor";
    case TrapKind::skipped:
      return "message skipped by an operator";
    case TrapKind::misuse:
      return "invalid use of the SDK";
    case TrapKind::shard_full:
      return "shard memory is full";
  }
  return "unknown trap";
}

/// Thrown by the SDK to abort a handler. Handlers must not catch it; the executor checks for the failure regardless.
struct TrapError {
  TrapKind kind;
  const char* what = "";    ///< A string literal: the name of the exceeded limit, or the violated precondition.
  std::uint64_t limit = 0;  ///< Value of the exceeded limit, or 0.
};

namespace detail {

/// Aborts the running handler by throwing TrapError.
[[noreturn, gnu::cold]] inline void trap(TrapKind kind, const char* what, std::uint64_t limit = 0) {
  throw TrapError{kind, what, limit};
}

}  // namespace detail

}  // namespace lockstep
