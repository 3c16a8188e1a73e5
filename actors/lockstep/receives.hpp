// SPDX-License-Identifier: Apache-2.0
#pragma once

/// Accepts, Receives and Sends declare an actor type's messages. A message with a handler is in exactly one of the
/// first two lists:
///
///     using Accepts = lockstep::Accepts<Deposit, Withdraw>;  // From clients, actors and timers.
///     using Receives = lockstep::Receives<Credit>;           // From actors and timers only.
///     using Sends = lockstep::Sends<Credit>;                 // Every message sent to an actor.
///
/// Sends is optional, and replies and timers need no entry in it. If no actor type declares Sends, the threads that run
/// actors need not wait for messages from each other.

#include <algorithm>
#include <array>
#include <cstddef>
#include <cstdint>
#include <type_traits>

#include "lockstep/detail/message.hpp"

namespace lockstep {

namespace detail {

template <class... Ms>
consteval bool distinct() {
  if constexpr ((Message<Ms> && ...)) {
    std::array<std::uint32_t, sizeof...(Ms)> ids{message_id<Ms>...};
    std::ranges::sort(ids);
    return std::ranges::adjacent_find(ids) == ids.end();
  } else {
    return true;
  }
}

template <class... Ms>
struct MessageList {
  static constexpr std::size_t count = sizeof...(Ms);
  template <class M>
  static constexpr bool contains = (std::same_as<M, Ms> || ...);

  static_assert((Message<Ms> && ...),
                "lockstep: a type in Receives or Sends is not a message; list tables or structs that flatc generated "
                "with lockstep's options (--cpp-std c++17 --gen-name-strings)");
  static_assert(distinct<Ms...>(),
                "lockstep: a message is listed twice, or the names of two messages have the same hash; list each once, "
                "or rename one of them in its schema");
};

}  // namespace detail

template <class... Ms>
struct Accepts : detail::MessageList<Ms...> {};

template <class... Ms>
struct Receives : detail::MessageList<Ms...> {};

template <class... Ms>
struct Sends : detail::MessageList<Ms...> {};

namespace detail {

template <class A>
concept HasAccepts = requires { typename A::Accepts; };
template <class A>
concept HasReceives = requires { typename A::Receives; };

struct NoMessages {
  using Accepts = lockstep::Accepts<>;
  using Receives = lockstep::Receives<>;
};

/// The message lists of actor type A. A list that A does not declare is empty.
template <class A>
using AcceptsOf = typename std::conditional_t<HasAccepts<A>, A, NoMessages>::Accepts;
template <class A>
using ReceivesOf = typename std::conditional_t<HasReceives<A>, A, NoMessages>::Receives;

}  // namespace detail

}  // namespace lockstep
