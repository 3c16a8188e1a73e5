// SPDX-License-Identifier: Apache-2.0
#pragma once

/// ActorType is the type-erased description of an actor type: constant tables of function pointers, built at compile
/// time. `actor_type<A>` also validates A with static_asserts.

#include <array>
#include <concepts>
#include <cstddef>
#include <cstdint>
#include <new>
#include <span>
#include <type_traits>

#include "lockstep/context.hpp"
#include "lockstep/detail/message.hpp"
#include "lockstep/detail/persistent.hpp"
#include "lockstep/query.hpp"
#include "lockstep/receives.hpp"
#include "lockstep/state_descriptor.hpp"

namespace lockstep {

/// Dispatches one message type to one actor type. Exactly one of `handle` and `reply` is set.
struct Handler {
  std::uint32_t message_type = 0;
  const char* message_name = nullptr;
  bool (*verify)(std::span<const std::byte> payload) = nullptr;
  void (*handle)(std::byte* root, const std::byte* payload, Context&) = nullptr;
  void (*reply)(const std::byte* root, const std::byte* payload, Query&) = nullptr;
  bool from_clients = false;  ///< The message is listed in Accepts.

  /// Returns true for a read-only handler, whose messages are not journaled.
  [[nodiscard]] constexpr bool is_query() const { return reply != nullptr; }
};

struct ActorType {
  std::uint32_t id = 0;
  std::uint32_t root_bytes = 0;
  const char* name = nullptr;
  StateDescriptor (*describe)() = nullptr;             ///< Builds the descriptor of the actor struct.
  std::uint64_t arena_bytes = 0;                       ///< Maximum size of one actor's state.
  void (*construct)(std::byte* root) = nullptr;        ///< Constructs the actor at `root`. The caller zeroes it first.
  void (*start)(std::byte* root, Context&) = nullptr;  ///< Calls the actor's start() method. Null if it has none.
  std::span<const Handler> handlers;
  std::span<const std::uint32_t> sends;  ///< Ids of the message types that this actor type may send.
};

inline constexpr std::uint64_t default_arena_bytes = 16U << 20U;

namespace detail {

template <class A, class M>
concept Handles = requires(A& actor, const M& message, Context& cx) {
  { actor.on(message, cx) } -> std::same_as<void>;
};
template <class A, class M>
concept HandlesQuery = requires(const A& actor, const M& message, Query& query) {
  { actor.on(message, query) } -> std::same_as<void>;
};
template <class A>
concept Starts = requires(A& actor, Context& cx) {
  { actor.start(cx) } -> std::same_as<void>;
};
template <class A>
concept HasSends = requires { typename A::Sends; };
template <class A>
concept HasName = requires {
  { A::name } -> std::convertible_to<const char*>;
};

template <class A, class M>
consteval bool check_handler() {
  static_assert(Handles<A, M> || HandlesQuery<A, M>,
                "lockstep: a message listed in Receives has no handler; add `void on(const Message&, "
                "lockstep::Context&)`, or `void on(const Message&, lockstep::Query&) const` for a query");
  static_assert(!(Handles<A, M> && HandlesQuery<A, M>),
                "lockstep: a message has both a handler and a query handler; queries are not journaled, so use a "
                "separate message type for the query");
  return Handles<A, M> != HandlesQuery<A, M>;
}

template <class A>
void construct(std::byte* root) {
  ::new (static_cast<void*>(root)) A{};
}

template <class A>
void start(std::byte* root, Context& cx) {
  std::launder(reinterpret_cast<A*>(root))->start(cx);
}

template <class A, class M>
void handle(std::byte* root, const std::byte* payload, Context& cx) {
  std::launder(reinterpret_cast<A*>(root))->on(decode<M>(payload), cx);
}

template <class A, class M>
void reply(const std::byte* root, const std::byte* payload, Query& query) {
  std::launder(reinterpret_cast<const A*>(root))->on(decode<M>(payload), query);
}

template <class A, class M>
consteval Handler handler() {
  Handler result{message_id<M>, M::GetFullyQualifiedName(), verify<M>, nullptr, nullptr};
  result.from_clients = AcceptsOf<A>::template contains<M>;
  if constexpr (check_handler<A, M>()) {
    if constexpr (Handles<A, M>) {
      result.handle = handle<A, M>;
    } else {
      result.reply = reply<A, M>;
    }
  }
  return result;
}

template <class A, class Accepted, class Received>
struct HandlerTable;
template <class A, class... As, class... Rs>
struct HandlerTable<A, Accepts<As...>, Receives<Rs...>> {
  static constexpr std::array<Handler, MessageList<As..., Rs...>::count> value{handler<A, As>()...,
                                                                               handler<A, Rs>()...};
};

template <class List>
struct IdTable;
template <class... Ms>
struct IdTable<Sends<Ms...>> {
  static constexpr std::uint32_t value[Sends<Ms...>::count] = {message_id<Ms>...};
};
template <>
struct IdTable<Sends<>> {
  static constexpr std::span<const std::uint32_t> value{};
};

template <class A>
consteval bool check_actor() {
  static_assert(HasName<A>,
                "lockstep: an actor type has no name; add `static constexpr auto name = \"...\";` and never change it, "
                "because journaled addresses derive from it");
  static_assert(HasAccepts<A> || HasReceives<A>,
                "lockstep: an actor type lists no messages; add `using Accepts = lockstep::Accepts<...>;`");
  return HasName<A> && (HasAccepts<A> || HasReceives<A>);
}

template <class A>
consteval std::uint64_t arena_bytes_of() {
  if constexpr (requires { A::arena_bytes; }) {
    static_assert(A::arena_bytes >= 4096 && A::arena_bytes % 4096 == 0 && A::arena_bytes <= std::uint64_t{1} << 36,
                  "lockstep: arena_bytes must be a multiple of 4096 between 4 KiB and 64 GiB");
    return A::arena_bytes;
  } else {
    return default_arena_bytes;
  }
}

template <class A>
consteval ActorType make_actor_type() {
  ActorType result;
  if constexpr (check_actor<A>()) {
    result.id = name_id(A::name);
    result.root_bytes = static_cast<std::uint32_t>(sizeof(A));
    result.name = A::name;
    result.arena_bytes = arena_bytes_of<A>();
    if constexpr (check_state<A>()) result.describe = describe_state<A>;
    result.construct = construct<A>;
    if constexpr (Starts<A>) result.start = start<A>;
    result.handlers = HandlerTable<A, AcceptsOf<A>, ReceivesOf<A>>::value;
    if constexpr (HasSends<A>) result.sends = IdTable<typename A::Sends>::value;
  }
  return result;
}

}  // namespace detail

template <class A>
inline constexpr ActorType actor_type = detail::make_actor_type<A>();

}  // namespace lockstep
