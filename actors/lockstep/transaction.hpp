// SPDX-License-Identifier: Apache-2.0
#pragma once

/// A handler that takes a Transaction& instead of a Context& can run other actors' handlers at once. All of them commit
/// together, or none does (docs/guides/actors.md, "Transactions").
///
///     void on(const Pay& m, lockstep::Transaction& tx) {
///       if (cents < m.cents()) return tx.refuse<Overdrawn>();
///       cents -= m.cents();
///       tx.invoke<Credit>(lockstep::ref<Wallet>(m.to()), m.cents());  // A refusal or trap undoes both wallets.
///     }
///
/// A program that has such a handler runs on one executor. A Transaction is valid only during one handler call.

#include <algorithm>
#include <cstddef>
#include <cstdint>
#include <span>
#include <type_traits>

#include "lockstep/context.hpp"
#include "lockstep/detail/compile_error.hpp"
#include "lockstep/query.hpp"

namespace lockstep {

namespace detail {

/// Runs the handlers that a transaction invokes. Holds their requests and answers until the transaction ends.
class Invoker : public ActorOpener {
 public:
  /// Runs a handler. Returns its answer, which must have `answer_type` unless that is 0. Returns null after a trap.
  [[nodiscard]] virtual const std::byte* invoke(const Address& target, std::uint32_t message_type,
                                                std::span<const std::byte> request, std::uint32_t answer_type) = 0;

  /// Returns 16-byte aligned space for a message and its padding. Throws TrapError if there is none.
  [[nodiscard]] std::byte* allocate(std::size_t bytes) {
    if (padded_bytes(bytes) > bytes_left()) trap(TrapKind::effect_bytes, "handler_effect_bytes", scratch_.size());
    return scratch_.data() + std::exchange(scratch_used_bytes_, scratch_used_bytes_ + padded_bytes(bytes));
  }
  [[nodiscard]] std::size_t bytes_left() const { return scratch_.size() - scratch_used_bytes_; }

 protected:
  ~Invoker() = default;

  std::span<std::byte> scratch_;
  std::size_t scratch_used_bytes_ = 0;
};

template <class Actor, class M>
consteval bool check_invocable() {
  constexpr bool is_query =
      requires(const Actor& actor, const M& message, GlobalQuery& query) { actor.on(message, query); };
  if constexpr (is_query)
    compile_error<
        "invoke() cannot run the query {1} of {0}; use read(), or add a message whose handler takes a "
        "lockstep::Context&",
        Actor, M>();
  return check_received<Actor, M>() && !is_query;
}

}  // namespace detail

/// The Context of a handler that changes several actors atomically. The handlers that it runs with invoke() commit
/// together with it, or none does. It is valid only during one handler call, on that thread. A program that uses it
/// runs on one executor.
class Transaction : public Context {
 public:
  /// The largest number of invoked handlers that can run inside each other.
  static constexpr std::uint32_t max_depth = 16;

  /// `bool` without an Answer, and otherwise a pointer to one.
  template <class Answer>
  using Result = std::conditional_t<std::is_void_v<Answer>, bool, const Answer*>;

  Transaction(const Application& application, Arena& arena, EffectStage& stage, detail::RandomSource& random,
              detail::Invoker& invoker)
      : Context(application, arena, stage, random), invoker_(invoker) {}

  /// Runs an actor's handler for an M now, as a part of this transaction. Creates the actor if the message does so.
  /// Pass one argument per field of M, or named fields.
  ///
  /// The first reply() or answer() of that handler comes back here, and not to the client. `invoke<M, Answer>` returns
  /// a pointer to it, which is valid until this handler returns. A missing answer, or one of another type, is a trap.
  /// `invoke<M>` discards the answer and returns true.
  ///
  /// If the invoked handler refuses or traps, this and all later calls return null or false, and the whole transaction
  /// is undone when this handler returns. The client then gets that refusal or trap. An actor may invoke itself. It is
  /// a trap to invoke any other actor whose handler is running, or to exceed max_depth. Each call counts towards
  /// handler_effects.
  template <Message M, class Answer = void, class To, class Key, class... Args>
  Result<Answer> invoke(Ref<To, Key> to, const Args&... fields) {
    static_assert(std::is_void_v<Answer> || Message<Answer>,
                  "lockstep: the second template argument of invoke() is the message type of the answer");
    if constexpr (!detail::check_invocable<To, M>()) {
      return {};
    } else {
      stage_.note_invocation();  // Also after a failure, so that a loop that ignores the result ends.
      if (detail::pending_trap() != TrapKind::none) return {};
      const Address target = address_of(to);
      std::span<std::byte> request;
      stage_.write<M>([&](std::size_t bytes) { return (request = {invoker_.allocate(bytes), bytes}).data(); },
                      fields...);
      if constexpr (std::is_void_v<Answer>) {
        return invoker_.invoke(target, message_id<M>, request, 0) != nullptr;
      } else {
        const std::byte* const answer = invoker_.invoke(target, message_id<M>, request, message_id<Answer>);
        return answer != nullptr ? &decode<Answer>(answer) : nullptr;
      }
    }
  }
  template <Message M, class Answer = void, class To, class Key>
  Result<Answer> invoke(Ref<To, Key> to, const Fields<M>& named) {
    return detail::with_arguments<M>(named, [&](const auto&... fields) { return invoke<M, Answer>(to, fields...); });
  }
  LOCKSTEP_EXPLAIN_NAMED_FIELDS(invoke);

  /// Returns `reader(actor's struct, arguments...)`, or nullopt if the actor does not exist or has stopped. It needs no
  /// message, and sees what this transaction has written so far. The rules are those of GlobalQuery::read():
  ///
  ///     const std::optional<Price> price = tx.read(ref<Catalog>(0), &Catalog::price_of, m.item());
  ///
  /// A std::string_view in the result is valid until this transaction next invokes or changes that actor. A read does
  /// not count towards handler_effects.
  template <class Actor, class Key, class Reader, class... Arguments>
  [[nodiscard]] auto read(Ref<Actor, Key> actor, Reader reader, Arguments... arguments) const {
    return detail::read_actor<Actor>(invoker_, actor.address(), reader, arguments...);
  }

  /// The requests and answers of invoke(), and the messages of participants, have a handler_effect_bytes of their own.
  /// Returns the smaller of the two remainders.
  [[nodiscard]] Budget budget() const {
    Budget left = Context::budget();
    left.effect_bytes = std::min<std::uint64_t>(left.effect_bytes, invoker_.bytes_left());
    return left;
  }

 private:
  detail::Invoker& invoker_;
};

}  // namespace lockstep
