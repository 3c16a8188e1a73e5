// SPDX-License-Identifier: Apache-2.0
#pragma once

/// Context is a handler's only interface to the world outside its actor. Every value it returns derives from the
/// journal, so it is the same on every replica and in every replay. Replies, sends and timers are called effects. They
/// are applied after the handler returns and discarded if it fails.
///
/// A Context is valid only during one handler call, on the executor's thread. Do not store it.

#include <fmt/format.h>

#include <atomic>
#include <chrono>
#include <cstddef>
#include <cstdint>
#include <span>
#include <type_traits>
#include <utility>

#include "lockstep/address.hpp"
#include "lockstep/detail/actor_header.hpp"
#include "lockstep/detail/compile_error.hpp"
#include "lockstep/detail/delivery.hpp"
#include "lockstep/detail/effects.hpp"
#include "lockstep/detail/log_sink.hpp"
#include "lockstep/detail/saved_errno.hpp"
#include "lockstep/detail/timers.hpp"
#include "lockstep/receives.hpp"
#include "lockstep/stream.hpp"
#include "lockstep/time.hpp"

namespace lockstep {

/// What a handler may still use before it traps. docs/reference/limits.md describes each limit.
struct Budget {
  std::uint64_t effects = 0;       ///< Replies, sends, calls and timers, out of handler_effects.
  std::uint64_t effect_bytes = 0;  ///< Out of handler_effect_bytes. A message takes 32 bytes plus its padded size.
  std::uint64_t write_bytes = 0;   ///< Out of handler_write_bytes.
  std::uint64_t arena_bytes = 0;   ///< The part of the actor's arena that was never used. Freed blocks are extra.
};

struct ActorType;
class Application;

namespace detail {

struct HandlerEnd;
struct LinkState;
struct ReplyCheck;

/// Generates the values of Context::random().
class RandomSource {
 public:
  [[nodiscard]] virtual std::uint64_t draw() = 0;

 protected:
  ~RandomSource() = default;
};

template <class Actor, class M>
consteval bool check_received() {
  static_assert(detail::actor_id<Actor> != link_type,
                "lockstep: a GroupLink takes no messages directly; call `ref<Actor>(key).in(group)` instead");
  constexpr bool received = Lists<Actor, M>;
  if constexpr (!received)
    compile_error<
        "the target {0} does not list {1} in Receives; add it there with a handler, or send a message that it receives",
        Actor, M>();
  return received;
}

}  // namespace detail

/// The second argument of a handler that may change its actor: `void on(const M&, Context&)`. The runtime creates it,
/// and it is valid only during that call, on that thread. Replies, sends, calls and timers take effect only if the
/// handler succeeds. A handler that exceeds its budget() traps.
class Context {
 public:
  Context(const Application& application, Arena& arena, EffectStage& stage, detail::RandomSource& random)
      : application_(application), arena_(&arena), stage_(stage), random_(random) {}
  Context(const Context&) = delete;
  Context& operator=(const Context&) = delete;

  /// Returns the timestamp of the request or timer that caused this handler to run. The result never decreases for a
  /// given actor.
  [[nodiscard]] Time now() const { return Time(Duration(header_->last_now_ns)); }
  /// Returns the sequence number of the journal record that caused this handler to run.
  [[nodiscard]] std::uint64_t seq() const { return delivery_->cause_seq; }
  /// Returns this actor's address. Its `key` is the integer key, and its `string_key` is the string or UUID.
  [[nodiscard]] const Address& self() const { return delivery_->target; }
  /// Returns the message's sender. For a client request, the address's `type` is 0. For a timer and in upgraded(), it
  /// equals self(). In answered() and failed(), it is the callee. In an invoked handler, it is the actor that invoked
  /// it. For a call between groups, it is the local GroupLink, whose `string_key` is the name of the other group.
  [[nodiscard]] const Address& sender() const { return delivery_->sender; }
  /// Returns true if a client has sent this message directly, and not through an actor or a timer.
  [[nodiscard]] bool is_from_client() const { return sender().type == 0; }
  /// Returns the client whose request caused this handler to run, directly or through sends and calls. Returns
  /// `anonymous` if that client presented no credential, or if the cause was a timer. The callee of a call from another
  /// group gets the relay's principal.
  [[nodiscard]] Principal principal() const { return delivery_->principal; }
  /// Returns the session of the client whose request caused this handler to run, directly or through other actors. A
  /// session lasts across reconnects, and its number is never reused. Returns 0 if the request came over HTTP or the
  /// Redis protocol, or if the cause was a timer.
  [[nodiscard]] std::uint64_t session() const {
    return delivery_->requester.is_session() ? delivery_->requester.session() : 0;
  }

  /// Returns 64 deterministic random bits. They depend on the cluster seed, the position in the journal of the request
  /// or timer that caused this handler to run, the message's sender, target and type, and the number of earlier draws.
  /// They stay the same if `restore --without` leaves out another request.
  [[nodiscard]] std::uint64_t random() { return random_.draw(); }
  /// Returns a uniform random number in [0, bound). Traps with TrapKind::misuse if `bound` is 0.
  [[nodiscard]] std::uint64_t random_below(std::uint64_t bound) {
    if (bound == 0) detail::trap(TrapKind::misuse, "random_below() requires a nonzero bound");
    const std::uint64_t threshold = (UINT64_MAX % bound + 1) % bound;  // Redraw below this to avoid modulo bias.
    std::uint64_t value = random();
    while (value < threshold) value = random();
    return value % bound;
  }

  /// Returns what is left of this handler's limits. Call it in a statement of its own, because the order in which the
  /// parts of an expression run depends on the compiler.
  [[nodiscard]] Budget budget() const;

  /// Replies to the client whose request caused this handler to run, directly or through other actors. Pass one
  /// argument per field of M in schema order, or named fields. If several handlers reply to one request, the client
  /// gets only the first reply. The reply is discarded if the cause was a timer. In a handler that a Transaction
  /// invoked, the reply goes to the invoker instead. A field that runs code while it is encoded, such as a lazy range,
  /// must not reply, send, publish or set a timer; that traps with TrapKind::misuse.
  template <Message M, class... Args>
  void reply(const Args&... fields) {
    stage_.add<M>(fields...);
  }

  /// Refuses the request with the error M. When the handler returns, its writes and its other effects are discarded, so
  /// write `return cx.refuse<M>(...)`. The client gets the M, over HTTP with status 409. If the message came from
  /// call(), the caller's failed() gets TrapKind::refused instead. Unlike a trap, a refusal is neither logged nor
  /// counted. After send() or a timer it is an ordinary trap, and in answered() or failed() it traps with
  /// TrapKind::misuse. The refusal of an invoked handler counts as that of the whole Transaction.
  template <Message M, class... Args>
  [[gnu::always_inline]] void refuse(const Args&... fields) {
    if (delivery_->is_outcome())
      detail::trap(TrapKind::misuse, "answered() and failed() cannot refuse(), because the request has taken effect");
    stage_.refuse<M>(fields...);

    const Delivery& first = *first_->delivery_;
    if (first.sender.type == 0 || first.role == MessageRole::call) return;
    if (detail::first_trap.stack_number == 0) detail::first_trap.stack_number = detail::capture_trap_stack();
  }

  /// Sends an M to an actor, to be handled after this handler returns. Aborts this handler unless M is listed in Sends.
  /// This actor is not told if the target's handler fails. To learn of such a failure, use call().
  template <Message M, class To, class Key, class... Args>
  void send(Ref<To, Key> to, const Args&... fields) {
    if constexpr (detail::check_received<To, M>()) {
      if (!may_send(message_id<M>)) detail::trap(TrapKind::undeclared_send, M::GetFullyQualifiedName());
      stage_.send_to(stage_.add<M>(fields...), address_of(to), MessageRole::plain);
    }
  }

  /// Sends an M to an actor, whose handler must call answer(). This actor later gets the result in exactly one of:
  ///
  ///     void answered(const M&, const Answer&, Context&);  // The callee's handler committed.
  ///     void failed(const M&, TrapKind, Context&);         // The callee changed nothing, unless `abandoned`.
  ///
  /// Both handlers can call reply(). If either one throws, it is retried after a delay that starts at 10 ms and doubles
  /// up to one minute. This actor handles other messages while it waits for the result. call() aborts the running
  /// handler if M is not listed in Calls, or if this actor's memory has no room for the request and the answer.
  template <Message M, class To, class Key, class... Args>
  void call(Ref<To, Key> to, const Args&... fields) {
    if constexpr (detail::check_received<To, M>()) {
      EffectHeader& request = stage_.add<M>(fields...);
      stage_.send_to(request, address_of(to), MessageRole::call);
      open_call(request);
    }
  }

  /// Calls an actor in another group, through the program's GroupLink (lockstep/group_link.hpp). The callee runs once,
  /// and the call stays open for as long as that group is unreachable. The client cannot wait for the outcome, so the
  /// replies of answered() and failed() are discarded. failed() gets TrapKind::no_actor if no relay has ever linked the
  /// group, and TrapKind::stream_full if the link is full. Aborts this handler unless the GroupLink lists M.
  template <Message M, class To, class Key, class... Args>
  void call(const RemoteRef<To, Key>& to, const Args&... fields) {
    if constexpr (detail::check_received<To, M>()) {
      EffectHeader& request = stage_.add<M>(fields...);
      call_through_link(request, address_of(to.actor), to.group);
    }
  }
  /// Causes a compile error. Only call() can reach another group.
  template <Message M, class To, class Key, class... Args>
  void send(const RemoteRef<To, Key>&, const Args&...) {
    detail::compile_error<"send() cannot take {1} to a {0} in another group; use call()", To, M>();
  }

  /// Answers the Context::call() that invoked this handler. The handler must answer exactly once, with the type and
  /// within the size that the caller's Call<> declares. Otherwise it fails with TrapKind::bad_answer. If a client sent
  /// the message, or a Transaction invoked it, answer() acts as reply(). If the message came from send() or a timer,
  /// the answer is discarded.
  template <Message M, class... Args>
  void answer(const Args&... fields) {
    if (delivery_->role == MessageRole::call) {
      answer_call(stage_.add<M>(fields...));
    } else if (is_from_client() || delivery_->is_invoked) {
      reply<M>(fields...);
    }
  }

  /// Appends an E to one of this actor's streams, and returns the position after it. Subscribers get the event only if
  /// the handler succeeds. Traps with TrapKind::stream_full if a HeldStream is full or the event exceeds the stream's
  /// capacity.
  template <Message E, bool is_held, std::uint32_t capacity_bytes, class... Events, class... Args>
  [[gnu::always_inline]] StreamPosition publish(BasicStream<is_held, capacity_bytes, Events...>& stream,
                                                const Args&... fields) {
    if constexpr (!detail::is_one_of<E, Events...>)
      detail::compile_error<"the stream does not list the event {0}; add it to the stream's template arguments", E>();

    const auto place = [&](std::size_t bytes) __attribute__((always_inline)) {
      return stream.log_.append({static_cast<std::uint32_t>(bytes), message_id<E>, header_->last_now_ns},
                                stream.retention);
    };
    stage_.write<E>(place, fields...);
    stream.log_.invalidate_events();
    stage_.note_event();
    return {header_->born, stream.log_.stored().last, header_->last_now_ns};
  }

  /// In failed() with TrapKind::abandoned, returns the answer that answered() could not handle. Returns null in any
  /// other handler, or if the answer is not an A. Use it to undo what the callee did.
  template <Message A>
  [[nodiscard]] const A* abandoned_answer() const {
    return has_abandoned_answer(message_id<A>) ? &decode<A>(delivery_->payload.data()) : nullptr;
  }

  /// Retries this actor's skipped timers, and its skipped answered() and failed() handlers. A handler that keeps
  /// crashing the node is skipped, and is never retried automatically. Call this function once the bug is fixed.
  void retry_skipped_calls();

  /// Sets a timer that delivers an M to this actor when the journal's timestamps reach `deadline`. A past deadline
  /// fires in the next batch of requests. Timers with equal deadlines fire in (actor, id) order. Aborts this handler
  /// unless this actor has a handler for M that is not a query. If that handler traps, the timer stays pending, and is
  /// retried like the outcome of a call().
  template <Message M, class... Args>
  TimerId at(Time deadline, const Args&... fields) {
    return set_timer(deadline, Duration::zero(), message_id<M>, stage_.encode<M>(fields...));
  }
  /// Like at(), with the deadline now() + `delay`. A deadline that would overflow becomes the maximum Time.
  template <Message M, class... Args>
  TimerId after(Duration delay, const Args&... fields) {
    return at<M>(deadline_after(delay), fields...);
  }
  /// Sets a timer that delivers an M at now() + period, now() + 2 * period and so on, until it is cancelled. A late
  /// or failed firing does not change the later deadlines. A failed one is retried. If several deadlines have passed,
  /// as after downtime, the timer fires once for all of them. Aborts this handler unless `period` is positive.
  template <Message M, class... Args>
  TimerId every(Duration period, const Args&... fields) {
    if (period <= Duration::zero()) detail::trap(TrapKind::misuse, "every() requires a positive period");
    return set_timer(deadline_after(period), period, message_id<M>, stage_.encode<M>(fields...));
  }
  /// Sets a timer that delivers one M to this actor after session() has ended, because its client closed it or it
  /// expired (docs/guides/actors.md, "When a client has gone"). Aborts this handler if session() is 0.
  template <Message M, class... Args>
  TimerId at_session_end(const Args&... fields) {
    if (session() == 0)
      detail::trap(TrapKind::misuse,
                   "at_session_end() requires a request with a session; check that session() is not 0");
    return set_timer(now(), Duration(TimerSlot::period_of_session(session())), message_id<M>,
                     stage_.encode<M>(fields...));
  }
  /// Cancels a timer of this actor. Returns false if the timer is not pending. A periodic timer is pending during its
  /// own handler.
  bool cancel(TimerId id) { return without_tail_call(remove_timer(id)); }
  /// Cancels all pending timers of this actor that deliver an M, and returns their number. Takes time in proportion to
  /// the most timers that the actor has had.
  template <Message M>
  std::uint32_t cancel() {
    return without_tail_call(remove_timers(message_id<M>));
  }

  /// Deletes this actor, with its state, streams and timers, if the handler succeeds. The handler continues, and its
  /// replies and sends are delivered. Further messages to this address in the same batch trap with `no_actor`. A
  /// message in a later batch can create a new actor at the address. The journal keeps the actor's past requests. When
  /// the handler returns, it traps with `open_calls` if this actor still awaits the result of a call(), and with
  /// `held_events` if a HeldStream is not empty.
  ///
  /// In answered() and failed(), other open calls postpone the stop until their outcomes have been handled. All other
  /// messages trap with `no_actor` meanwhile.
  void stop() {
    header_->stopped = 1;
    stage_.note_stop();
  }

  /// Copies this actor into a new arena at the end of the batch, if the handler succeeds. The copy has no freed memory,
  /// erased keys or dropped events. Handles, cursors, timers, open calls and stream positions stay valid.
  ///
  /// An actor that has freed most of its arena is compacted without this call, unless it still holds more than 8 MiB.
  /// The copy delays all actors of the executor, for a time that is proportional to this actor's data.
  void compact() { arena_->request_compaction(); }

  /// Writes a line, prefixed with the sequence number and actor, to the file set by `[log] actor_file` or replay's
  /// --log. Lines are truncated to max_log_line_bytes. Without such a file, numbers and strings are not formatted.
  /// Other arguments are formatted on every node, because their formatters could read or change the state.
  ///
  /// Logging is best effort and is not journaled. Lines are dropped if the disk is slow, and none are written during
  /// startup replay. If the handler fails, its lines are kept and an extra line reports the failure.
  template <class... Args>
  void log(fmt::format_string<detail::Printable<Args>...> format, Args&&... args) const {
    if (log_ == nullptr && (detail::has_pure_formatter<std::remove_cvref_t<Args>> && ...)) return;
    const detail::SavedErrno saved;
    LogLine line(seq(), actor_name(), self());
    line.add(format, detail::printable(std::forward<Args>(args))...);
    if (log_ != nullptr) log_->write(line.text());
  }

  // Each function that builds a message also takes named fields: `cx.reply<Trade>({.buyer = b, .seller = s})`.

  template <Message M>
  void reply(const Fields<M>& named) {
    detail::with_arguments<M>(named, [&](const auto&... fields) { reply<M>(fields...); });
  }
  template <Message M>
  [[gnu::always_inline]] void refuse(const Fields<M>& named) {
    detail::with_arguments<M>(named, [&](const auto&... fields) { refuse<M>(fields...); });
    std::atomic_signal_fence(std::memory_order_seq_cst);  // As in without_tail_call().
  }
  template <Message M>
  void answer(const Fields<M>& named) {
    detail::with_arguments<M>(named, [&](const auto&... fields) { answer<M>(fields...); });
  }
  template <Message M, class To, class Key>
  void send(Ref<To, Key> to, const Fields<M>& named) {
    detail::with_arguments<M>(named, [&](const auto&... fields) { send<M>(to, fields...); });
  }
  template <Message M, class To, class Key>
  void call(Ref<To, Key> to, const Fields<M>& named) {
    detail::with_arguments<M>(named, [&](const auto&... fields) { call<M>(to, fields...); });
  }
  template <Message M, class To, class Key>
  void call(const RemoteRef<To, Key>& to, const Fields<M>& named) {
    detail::with_arguments<M>(named, [&](const auto&... fields) { call<M>(to, fields...); });
  }
  template <Message M, detail::IsStream AnyStream>
  StreamPosition publish(AnyStream& stream, const Fields<M>& named) {
    return detail::with_arguments<M>(named, [&](const auto&... fields) { return publish<M>(stream, fields...); });
  }
  template <Message M>
  TimerId at(Time deadline, const Fields<M>& named) {
    return detail::with_arguments<M>(named, [&](const auto&... fields) { return at<M>(deadline, fields...); });
  }
  template <Message M>
  TimerId after(Duration delay, const Fields<M>& named) {
    return detail::with_arguments<M>(named, [&](const auto&... fields) { return after<M>(delay, fields...); });
  }
  template <Message M>
  TimerId every(Duration period, const Fields<M>& named) {
    return detail::with_arguments<M>(named, [&](const auto&... fields) { return every<M>(period, fields...); });
  }
  template <Message M>
  TimerId at_session_end(const Fields<M>& named) {
    return detail::with_arguments<M>(named, [&](const auto&... fields) { return at_session_end<M>(fields...); });
  }

  LOCKSTEP_EXPLAIN_NAMED_FIELDS(reply);
  LOCKSTEP_EXPLAIN_NAMED_FIELDS(refuse);
  LOCKSTEP_EXPLAIN_NAMED_FIELDS(answer);
  LOCKSTEP_EXPLAIN_NAMED_FIELDS(send);
  LOCKSTEP_EXPLAIN_NAMED_FIELDS(call);
  LOCKSTEP_EXPLAIN_NAMED_FIELDS(publish);
  LOCKSTEP_EXPLAIN_NAMED_FIELDS(at);
  LOCKSTEP_EXPLAIN_NAMED_FIELDS(after);
  LOCKSTEP_EXPLAIN_NAMED_FIELDS(every);
  LOCKSTEP_EXPLAIN_NAMED_FIELDS(at_session_end);

 private:
  friend class ActorHost;
  friend class HandlerRunner;
  friend class TransactionRunner;
  friend class Transaction;
  template <class>
  friend class Hosted;
  friend struct detail::HandlerEnd;
  friend struct detail::LinkState;
  friend struct detail::ReplyCheck;

  /// Prepares for a handler of the actor that owns `header`.
  void begin(const Delivery& delivery, const ActorType& type, ActorHeader& header) {
    delivery_ = &delivery;
    type_ = &type;
    header_ = &header;
  }
  [[nodiscard]] bool may_send(std::uint32_t id) const;
  [[nodiscard]] const char* actor_name() const;
  [[nodiscard]] bool has_abandoned_answer(std::uint32_t answer_type) const;
  /// Returns now() + delay, saturating at the maximum Time.
  [[nodiscard]] Time deadline_after(Duration delay) const {
    const std::int64_t now_ns = header_->last_now_ns;
    const std::int64_t max_delay_ns = INT64_MAX - now_ns;
    return Time(Duration(delay.count() > max_delay_ns ? INT64_MAX : now_ns + delay.count()));
  }
  template <class To, class Key>
  [[nodiscard]] static Address address_of(const Ref<To, Key>& to) {
    const Address address = to.address();
    if (std::same_as<Key, StringKey> && address.string_key.empty())
      detail::trap(TrapKind::invalid_key, "the target's key is invalid; check it with is_valid()");
    return address;
  }

  void open_call(EffectHeader& request);
  void call_through_link(EffectHeader& request, const Address& callee, const StringKey& group);
  void answer_call(EffectHeader& effect);
  TimerId set_timer(Time deadline, Duration period, std::uint32_t message_type, std::span<const std::byte> payload) {
    return without_tail_call(add_timer(deadline, period, message_type, payload));
  }
  TimerId add_timer(Time deadline, Duration period, std::uint32_t message_type, std::span<const std::byte> payload);
  bool remove_timer(TimerId id);
  std::uint32_t remove_timers(std::uint32_t message_type);
  /// Keeps the handler on the stack during the call that computes `result`, so that tools can find its source line.
  template <class T>
  static T without_tail_call(T result) {
    std::atomic_signal_fence(std::memory_order_seq_cst);
    return result;
  }

  const Delivery* delivery_ = nullptr;
  const ActorType* type_ = nullptr;
  ActorHeader* header_ = nullptr;
  bool owes_answer_ = false;  // The message is a call, and the handler has not answered it.
  const Application& application_;
  Arena* arena_;
  EffectStage& stage_;
  detail::RandomSource& random_;
  LogSink* log_ = nullptr;       // Null discards the lines.
  const Context* first_ = this;  // The context of the transaction's first handler.
};

}  // namespace lockstep
