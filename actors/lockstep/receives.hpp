// SPDX-License-Identifier: Apache-2.0
#pragma once

/// The declarations of an actor type's messages and keys (docs/guides/actors.md). Each message that the actor handles
/// must be listed in either Accepts or Receives, but not both. The other declarations are optional.
///
///     using Accepts = lockstep::Accepts<Deposit, Withdraw>;  // From clients (access.hpp), actors and timers.
///     using Receives = lockstep::Receives<Credit>;           // From actors and timers only.
///     using Sends = lockstep::Sends<Audit>;                  // Every message passed to Context::send().
///     using Calls = lockstep::Calls<lockstep::Call<Credit, Credited>>;
///     using Creates = lockstep::Creates<Deposit, Credit>;
///     using Indexes = lockstep::Indexes<...>;                // See actor_index.hpp.
///     using Keys = lockstep::Keys<0, 15>;                    // Or StringKeys<> or UuidKeys; see address.hpp.
///     using Replies = lockstep::Replies<lockstep::ReplyTo<Withdraw, Balance, lockstep::Refusal<Overdrawn>>>;
///
/// If no actor type declares Sends or Calls, the threads that run actors need not wait for messages from each other.

#include <algorithm>
#include <array>
#include <cstddef>
#include <cstdint>
#include <type_traits>

#include "lockstep/access.hpp"
#include "lockstep/address.hpp"
#include "lockstep/detail/compile_error.hpp"
#include "lockstep/detail/message.hpp"

namespace lockstep {

namespace detail {

/// Fails to compile unless M is a message whose id occurs once among `All`.
template <class M, class... All>
consteval void check_list_entry() {
  if constexpr (!Message<M>) {
    compile_error<
        "{0} is in a message list, but is not a message; list tables or structs that lockstep-flatc generated", M>();
  } else if constexpr ((std::same_as<M, All> + ...) != 1) {
    compile_error<"the message {0} is listed twice; list it once", M>();
  } else if constexpr ((Message<All> && ...)) {
    if constexpr (((message_id<M> == message_id<All>)+...) != 1)
      compile_error<"the name of {0} has the same hash as that of another listed message; rename it in its schema",
                    M>();
  }
}

template <class... Ms>
consteval bool are_distinct_messages() {
  if constexpr ((Message<Ms> && ...)) {
    std::array<std::uint32_t, sizeof...(Ms)> ids{message_id<Ms>...};
    std::ranges::sort(ids);
    return std::ranges::adjacent_find(ids) == ids.end();
  } else {
    return false;
  }
}

template <class... Ms>
consteval bool check_list() {
  if constexpr (!are_distinct_messages<Ms...>()) (check_list_entry<Ms, Ms...>(), ...);
  return true;
}

template <class... Ms>
struct MessageList {
  static constexpr std::size_t count = sizeof...(Ms);
  template <class M>
  static constexpr bool contains = (std::same_as<M, Ms> || ...);

  static_assert(check_list<Ms...>());
};

/// Describes one entry of Accepts.
template <class Entry>
struct AcceptedEntry {
  using Messages = MessageList<Entry>;
  static constexpr Access access = Access::services;
};
template <class... Ms>
struct AcceptedEntry<ForOwner<Ms...>> {
  using Messages = MessageList<Ms...>;
  static constexpr Access access = Access::owner;
};
template <class... Ms>
struct AcceptedEntry<ForUsers<Ms...>> {
  using Messages = MessageList<Ms...>;
  static constexpr Access access = Access::users;
};

template <class... Lists>
struct JoinedLists {
  using Messages = MessageList<>;
};
template <class... Ms>
struct JoinedLists<MessageList<Ms...>> {
  using Messages = MessageList<Ms...>;
};
template <class... Ms, class... Next, class... Rest>
struct JoinedLists<MessageList<Ms...>, MessageList<Next...>, Rest...>
    : JoinedLists<MessageList<Ms..., Next...>, Rest...> {};

template <class... Entries>
using AcceptedMessages = typename JoinedLists<typename AcceptedEntry<Entries>::Messages...>::Messages;

template <class Entry, class M>
inline constexpr Access access_by_entry =
    AcceptedEntry<Entry>::Messages::template contains<M> ? AcceptedEntry<Entry>::access : Access::none;

}  // namespace detail

/// Lists the messages that an actor handles from services, actors and timers. A user may send only those in a ForOwner
/// or a ForUsers. None of the messages may also be in Receives.
template <class... Entries>
struct Accepts : detail::AcceptedMessages<Entries...> {
  using Messages = detail::AcceptedMessages<Entries...>;
  template <class M>
  static constexpr Access access_to = std::max({Access::none, detail::access_by_entry<Entries, M>...});
};

/// Lists the messages that an actor handles only from actors and timers. A node rejects them from a client.
template <class... Ms>
struct Receives : detail::MessageList<Ms...> {};

/// Lists the messages that an actor passes to Context::send(). Sending any other traps with TrapKind::undeclared_send.
template <class... Ms>
struct Sends : detail::MessageList<Ms...> {};

/// Declares that a call with `Request` is answered with an `Answer` of at most `answer_bytes` when encoded. A call
/// reserves that many bytes in the caller's arena until the caller has handled its result.
template <Message Request, Message Answer, std::uint32_t answer_bytes = StructMessage<Answer> ? sizeof(Answer) : 256>
struct Call {
  static_assert(answer_bytes <= 1U << 30U, "lockstep: the answer of a Call is limited to 1 GiB");
  using RequestType = Request;
};

/// Lists one Call for each message that the actor passes to Context::call().
template <class... Cs>
struct Calls : detail::MessageList<typename Cs::RequestType...> {};

/// Lists the messages that create the actor if it does not exist. Other messages to a missing actor fail with
/// TrapKind::no_actor. Without this list, every message except a query creates the actor.
template <class... Ms>
struct Creates : detail::MessageList<Ms...> {};

/// Marks an error in a ReplyTo: a message that the handler may pass to refuse().
template <Message Error>
struct Refusal {};

/// Declares what a client can get for `Request`. Each outcome is a message, a Refusal, or `void` for no reply. OpenAPI
/// then gives the request these exact types. A handler of `Request` with any other outcome traps with TrapKind::misuse.
/// The replies of later handlers, such as answered(), must be listed too, but are not checked.
template <Message Request, class... Outcomes>
struct ReplyTo {
  static_assert(sizeof...(Outcomes) != 0, "lockstep: a ReplyTo needs at least one reply; use void for no reply");
  using RequestType = Request;
};

/// Lists at most one ReplyTo for each message in Accepts. A request without one can have any reply.
template <class... Rs>
struct Replies : detail::MessageList<typename Rs::RequestType...> {};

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

template <class A, class M>
concept Lists = AcceptsOf<A>::template contains<M> || ReceivesOf<A>::template contains<M>;

/// Fails to compile unless clients may send an M to an A.
template <class A, class M>
consteval bool check_accepted() {
  if constexpr (!AcceptsOf<A>::template contains<M>)
    compile_error<
        "{0} does not list {1} in Accepts, so clients cannot send it; only actors and timers can send the messages in "
        "Receives",
        A, M>();
  return AcceptsOf<A>::template contains<M>;
}

}  // namespace detail

}  // namespace lockstep
