// SPDX-License-Identifier: Apache-2.0
#pragma once

/// A trap is a handler failure: the handler's writes are rolled back and its output is discarded. Every replica must
/// reach the same outcome, so traps depend only on configured limits and never on the host's available resources.

#include <cstddef>
#include <cstdint>
#include <span>
#include <string>
#include <string_view>

#include "lockstep/address.hpp"

namespace lockstep {

/// The reason why a handler failed or did not run. Clients get it as ClientError::trap, and callers in failed().
enum class TrapKind : std::uint8_t {
  none = 0,
  exception = 1,          ///< The handler threw an exception.
  arena_exhausted = 2,    ///< The actor's arena is full.
  too_many_effects = 3,   ///< Too many sends, replies or timers in one handler call.
  effect_bytes = 4,       ///< One message, or the handler's total output, exceeded a size limit.
  write_budget = 6,       ///< The handler overwrote more state than the undo log can hold.
  no_handler = 7,         ///< The actor type is unknown or does not receive this message.
  undeclared_send = 8,    ///< The actor sent a message that is not listed in its `Sends` or `Calls`.
  no_actor = 9,           ///< The actor does not exist, and the message does not create it.
  skipped = 10,           ///< The handler did not run, because it has crashed or stalled the program.
  misuse = 11,            ///< The handler violated a precondition of the SDK, as in random_below(0).
  shard_full = 12,        ///< The actors of the shard together reached shard_memory_bytes.
  bad_answer = 13,        ///< The answer to a call was missing, repeated, too large or of the wrong type.
  invalid_key = 14,       ///< The key is outside the actor type's `Keys`.
  open_calls = 15,        ///< The actor called stop() while it still awaited the result of a call().
  query_crashed = 17,     ///< The query handler raised a fatal signal.
  query_timeout = 18,     ///< The query handler exceeded its time limit.
  query_suspended = 19,   ///< The node rejected the query, because its handler has crashed or timed out too often.
  message_flood = 20,     ///< The messages caused by one request or timer exceeded cascade_bytes.
  stream_full = 21,       ///< A HeldStream is full, or one event is larger than its stream.
  held_events = 22,       ///< The actor called stop() while a HeldStream was not empty.
  null_pointer = 23,      ///< The handler dereferenced a null pointer, such as an absent field of a message.
  assertion = 24,         ///< An assert() failed.
  abandoned = 25,         ///< An operator ended a stuck call. The callee's handler has committed.
  refused = 26,           ///< The handler called refuse().
  in_doubt = 27,          ///< A linked group lost the outcome of a call. The call is stuck, so no handler gets this.
  division_by_zero = 28,  ///< The handler divided an integer by zero.
  float_conversion = 29,  ///< The handler converted NaN, or a number that does not fit, to an integer.
  upgrade_failed = 30,    ///< The actor takes no messages, because its upgraded() handler has failed.
  aborted = 31,           ///< The handler called abort(), std::terminate() or exit().
};

/// The result of trap_info(). Its strings are static.
struct TrapKindInfo {
  TrapKind kind;
  std::string_view name;  ///< The enumerator's name, as used in logs and metrics.
  std::string_view text;  ///< A short explanation.
};

inline constexpr TrapKindInfo trap_kinds[] = {
    {TrapKind::none, "none", "no trap"},
    {TrapKind::exception, "exception", "uncaught exception"},
    {TrapKind::arena_exhausted, "arena_exhausted", "actor arena is full"},
    {TrapKind::too_many_effects, "too_many_effects", "too many effects"},
    {TrapKind::effect_bytes, "effect_bytes", "effect size limit exceeded"},
    {TrapKind::write_budget, "write_budget", "write budget exceeded"},
    {TrapKind::no_handler, "no_handler", "no handler for this message"},
    {TrapKind::undeclared_send, "undeclared_send", "message type is not listed in Sends or Calls"},
    {TrapKind::no_actor, "no_actor", "no such actor"},
    {TrapKind::skipped, "skipped", "skipped, because it crashes or stalls the program"},
    {TrapKind::misuse, "misuse", "invalid use of the SDK"},
    {TrapKind::shard_full, "shard_full", "shard memory is full"},
    {TrapKind::bad_answer, "bad_answer", "missing or invalid answer to a call"},
    {TrapKind::invalid_key, "invalid_key", "the actor type's Keys do not allow this key"},
    {TrapKind::open_calls, "open_calls", "actor has open calls"},
    {TrapKind::query_crashed, "query_crashed", "query handler crashed"},
    {TrapKind::query_timeout, "query_timeout", "query handler exceeded its time limit"},
    {TrapKind::query_suspended, "query_suspended", "query handler is suspended after repeated failures"},
    {TrapKind::message_flood, "message_flood", "one request or timer caused too many messages"},
    {TrapKind::stream_full, "stream_full", "the event does not fit in the stream"},
    {TrapKind::held_events, "held_events", "actor has unreleased events"},
    {TrapKind::null_pointer, "null_pointer", "null pointer dereference"},
    {TrapKind::assertion, "assertion", "assertion failed"},
    {TrapKind::abandoned, "abandoned", "an operator ended the call after its answer"},
    {TrapKind::refused, "refused", "the handler refused the message"},
    {TrapKind::in_doubt, "in_doubt", "the outcome of a call to another group was lost"},
    {TrapKind::division_by_zero, "division_by_zero", "integer division by zero"},
    {TrapKind::float_conversion, "float_conversion", "floating-point number does not fit in the integer type"},
    {TrapKind::upgrade_failed, "upgrade_failed", "the actor's upgraded() handler has failed"},
    {TrapKind::aborted, "aborted", "the handler tried to end the program"},
};

/// Returns the name and explanation of `kind`, which may be any value received from a node.
[[nodiscard]] constexpr TrapKindInfo trap_info(TrapKind kind) {
  for (const TrapKindInfo& info : trap_kinds) {
    if (info.kind == kind) return info;
  }
  return {kind, "unknown", "unknown trap"};
}
[[nodiscard]] constexpr std::string_view trap_name(TrapKind kind) {
  return trap_info(kind).name;
}
[[nodiscard]] constexpr std::string_view trap_text(TrapKind kind) {
  return trap_info(kind).text;
}

/// Describes one trap. Only `kind` is hashed and sent to the client, so `what` may differ between builds.
struct TrapReport {
  static constexpr std::size_t max_what_bytes = 256;

  TrapKind kind = TrapKind::none;
  std::uint64_t seq = 0;      ///< Sequence number of the journal record that led to the handler call.
  std::uint64_t request = 0;  ///< The client's number for the request that led to the call, or 0 for a timer.
  const char* actor = "";     ///< Name of the actor type.
  Address address = {};       ///< The actor.
  const char* message = "";   ///< Fully qualified name of the message type.
  std::string what;           ///< The start of the exception's what(), or TrapError::what.
  std::uint64_t limit = 0;    ///< Value of the exceeded limit, or 0.
  /// If the trap was in an answered() or failed() handler, the name of that handler, and otherwise empty. If this field
  /// is set, `message` names the request that was passed to call().
  std::string_view outcome_handler = {};
  /// If the trap was in a handler that a Transaction invoked, these fields describe the transaction's first handler.
  const char* transaction_actor = nullptr;
  Address transaction_address = {};
  const char* transaction_message = nullptr;
  /// The batch, shard and ordinal of the invocation, or of the first one in its transaction. Zero for a query.
  std::uint64_t batch = 0;
  std::uint32_t shard = 0;
  std::uint32_t ordinal = 0;
  bool has_client = true;  ///< False if a timer or an upgrade led to the call. `seq` then names an unrelated record.
  Principal principal = anonymous;
  const char* sender_actor = nullptr;  ///< The type of the actor that sent the message, or null for a client.
  Address sender_address = {};
  /// The innermost line of the application's code, as "FILE:LINE". TestKit sets it. It is empty if the trap began
  /// outside that code, and "unknown" if that code has no debug information.
  std::string source = {};
  /// The code addresses from which `source` is computed, innermost first. Empty in the reports that TestKit keeps.
  std::span<const std::uintptr_t> stack = {};
};

/// Thrown by the SDK to abort a handler. A handler that catches it is still rolled back.
struct TrapError {
  TrapKind kind;
  const char* what = "";           ///< A static string: the name of the exceeded limit, or the violated precondition.
  std::uint64_t limit = 0;         ///< Value of the exceeded limit, or 0.
  std::uint64_t stack_number = 0;  ///< Identifies the call stack at which the trap began, or is 0.
};

namespace detail {

/// The first trap on this thread since clear_trap(). The executor clears it before a handler and reads it afterwards.
inline constinit thread_local TrapError first_trap{TrapKind::none};

[[nodiscard]] inline TrapKind pending_trap() noexcept {
  return first_trap.kind;
}
inline void clear_trap() noexcept {
  first_trap.kind = TrapKind::none;
}

/// Records the call stack of the pending trap, and returns its number. Returns 0 outside the application's code.
[[nodiscard, gnu::cold]] std::uint64_t capture_trap_stack() noexcept;

/// Makes the running handler fail when it returns. Use it where throwing is not allowed, as in a destructor.
[[gnu::cold]] inline void note_trap(TrapKind kind, const char* what, std::uint64_t limit = 0) noexcept {
  if (pending_trap() != TrapKind::none) return;

  first_trap = {kind, what, limit};
  first_trap.stack_number = capture_trap_stack();
}

/// Aborts the running handler by throwing TrapError.
#ifdef __clang__
[[clang::nomerge]]  // Each call keeps its own source line.
#endif
[[noreturn, gnu::cold]] inline void trap(TrapKind kind, const char* what, std::uint64_t limit = 0) {
  note_trap(kind, what, limit);
  throw TrapError{kind, what, limit};
}

}  // namespace detail

}  // namespace lockstep
