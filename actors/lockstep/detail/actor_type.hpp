// SPDX-License-Identifier: Apache-2.0
#pragma once

/// ActorType is the type-erased description of an actor type: constant tables of function pointers, built at compile
/// time. `actor_type<A>` also validates A.

#include <algorithm>
#include <array>
#include <concepts>
#include <cstddef>
#include <cstdint>
#include <new>
#include <span>
#include <string_view>
#include <type_traits>
#include <utility>
#include <vector>

#include "lockstep/access.hpp"
#include "lockstep/actor_index.hpp"
#include "lockstep/context.hpp"
#include "lockstep/detail/compile_error.hpp"
#include "lockstep/detail/declares.hpp"
#include "lockstep/detail/elements.hpp"
#include "lockstep/detail/hosted_type.hpp"
#include "lockstep/detail/message.hpp"
#include "lockstep/detail/named_fields.hpp"
#include "lockstep/detail/padding.hpp"
#include "lockstep/detail/stream_type.hpp"
#include "lockstep/exemption.hpp"
#include "lockstep/invariants.hpp"
#include "lockstep/metrics.hpp"
#include "lockstep/migrate.hpp"
#include "lockstep/prefetch.hpp"
#include "lockstep/query.hpp"
#include "lockstep/receives.hpp"
#include "lockstep/state_descriptor.hpp"
#include "lockstep/transaction.hpp"

namespace lockstep {

/// One outcome of a ReplyTo.
struct DeclaredReply {
  std::uint32_t message_type = 0;  ///< 0 for no reply.
  const char* message_name = nullptr;
  bool is_refusal = false;
  BinarySchema schema = {};
};

/// Dispatches one message type to one actor type. `reply` is set for a read-only query, and `handle` for any other
/// message.
struct Handler {
  std::uint32_t message_type = 0;
  const char* message_name = nullptr;
  bool (*verify)(std::span<const std::byte> payload) = nullptr;
  void (*handle)(std::byte* root, const std::byte* payload, Transaction&) = nullptr;
  void (*reply)(const std::byte* root, const std::byte* payload, GlobalQuery&) = nullptr;
  Access access = Access::none;
  bool creates = false;                         ///< The message creates the actor if it does not exist.
  bool is_global = false;                       ///< The query takes a GlobalQuery.
  bool is_transaction = false;                  ///< The handler takes a Transaction.
  KeyRule keys = {};                            ///< The valid keys of the actor type.
  std::span<const DeclaredReply> replies = {};  ///< Empty if the actor declares none for this message.
  /// Starts a probe at `next` for each Prefetch of the message, and returns their end. Null if there is none.
  detail::Probe* (*start_probes)(const std::byte* root, const std::byte* payload, detail::Probe* next) = nullptr;
  /// Stores an address at `next` for each PrefetchActor of the message, and returns their end. Null if there is none.
  ShortAddress* (*name_actors)(const std::byte* payload, ShortAddress* next) = nullptr;
  BinarySchema schema = {};

  /// Returns true if the message is listed in Accepts.
  [[nodiscard]] constexpr bool is_accepted() const { return access != Access::none; }
  /// Returns true for a read-only handler, whose messages are not journaled.
  [[nodiscard]] constexpr bool is_query() const { return reply != nullptr; }
};

/// Describes a request that an actor type may send with Context::call(), and the answer that it expects.
struct CallType {
  std::uint32_t request_type = 0;
  const char* request_name = nullptr;
  std::uint32_t answer_type = 0;
  const char* answer_name = nullptr;
  std::uint32_t answer_bytes = 0;  ///< Maximum size of the answer.
  Handler outcome = {};            ///< Runs answered() or failed(). Its payload is the Delivery.
  BinarySchema answer_schema = {};
};

/// The overloads of an actor type's invariants() or idle_invariants(). Either may be null.
struct InvariantFunctions {
  void (*of_actor)(const std::byte* root, Invariants&) = nullptr;
  void (*of_all)(GlobalInvariants&) = nullptr;
};

struct ActorType {
  std::uint32_t id = 0;
  std::uint32_t root_bytes = 0;
  const char* name = nullptr;
  const detail::StateTable& (*table)() = nullptr;          ///< Returns a description of the types in the actor's state.
  std::uint64_t arena_bytes = 0;                           ///< Maximum size of one actor's state.
  void (*construct)(std::byte* root) = nullptr;            ///< Constructs the actor in the zeroed memory at `root`.
  void (*start)(std::byte* root, Transaction&) = nullptr;  ///< Calls the actor's start() method. Null if it has none.
  bool queries_initial_state = false;  ///< A query of a missing actor reads a newly constructed one.
  bool is_listable = false;            ///< GlobalQuery::list() can list the actors.
  bool starts_transaction = false;     ///< start() takes a Transaction.
  bool has_tracked_fields = false;     ///< The type has Indexes or Metrics.
  KeyRule keys = {};
  std::span<const detail::SortKeyFunction> indexes;
  std::span<const MetricType> metrics = {};
  std::span<const Handler> handlers;
  std::span<const std::uint32_t> sends;  ///< Ids of the message types that this actor type may send.
  std::span<const CallType> calls;
  std::span<const StreamType> streams;
  InvariantFunctions invariants = {};
  InvariantFunctions idle_invariants = {};
  std::span<const Exemption> exemptions = {};
  const char* printed_type = nullptr;  ///< A function signature that ends in "A = C++ name]".
  Principal relay = anonymous;         ///< Of a GroupLink.
  std::span<const detail::HostedField> hosted = {};
  Handler upgraded = {};            ///< Its `handle` is null if the actor has no upgraded().
  std::uint32_t upgraded_from = 0;  ///< The N of its From<N>, or 0.

  /// Returns the names that the type had in earlier releases, newest first.
  [[nodiscard]] std::vector<std::string_view> former_names() const;
  [[nodiscard]] bool is_link() const { return id == detail::link_type; }
  [[nodiscard]] StateDescriptor describe() const { return StateDescriptor(table().types()); }
  /// Returns the size of an actor's ActorHeader, struct and StringKey, rounded up to a multiple of 16.
  [[nodiscard]] std::uint32_t first_block_bytes() const {
    return static_cast<std::uint32_t>(padded_bytes(sizeof(ActorHeader) + root_bytes) +
                                      (keys.is_integer() ? 0 : sizeof(StringKey)));
  }
  /// Returns the entry for this request type in the actor's `Calls` list (the calls that it may make), or null.
  [[nodiscard]] const CallType* find_call(std::uint32_t request_type) const {
    for (const CallType& call : calls) {
      if (call.request_type == request_type) return &call;
    }
    return nullptr;
  }
  /// Returns the stream whose name has this name_id(), or null.
  [[nodiscard]] const StreamType* find_stream(std::uint32_t stream_id) const {
    const auto found = std::ranges::find(streams, stream_id, &StreamType::id);
    return found == streams.end() ? nullptr : &*found;
  }
};

inline constexpr std::uint64_t default_arena_bytes = 16U << 20U;
/// The default for an actor with a Hosted. It is large, because a full object also rejects changes that would shrink
/// it.
inline constexpr std::uint64_t default_hosted_arena_bytes = std::uint64_t{4} << 30U;

namespace detail {

// Every handler gets a Transaction. One that does not accept a mere Context needs it.

template <class A, class M, class Cx = Transaction>
concept Handles = requires(A& actor, const M& message, Cx& cx) {
  { actor.on(message, cx) } -> std::same_as<void>;
};
template <class A, class M>
concept HandlesQuery = requires(const A& actor, const M& message, GlobalQuery& query) {
  { actor.on(message, query) } -> std::same_as<void>;
};
template <class A, class Cx = Transaction>
concept Starts = requires(A& actor, Cx& cx) {
  { actor.start(cx) } -> std::same_as<void>;
};
template <class A>
concept HasSends = requires { typename A::Sends; };
template <class A>
concept HasCreates = requires { typename A::Creates; };
template <class A>
concept HasName = requires {
  { A::name } -> std::convertible_to<const char*>;
};

/// Fails to compile, with the likely reason why A has no handler for M.
template <class A, class M>
consteval void explain_missing_handler() {
  if constexpr (
      requires(A& actor, const M& message, Transaction& tx) { actor.on(message, tx); } ||
      requires(const A& actor, const M& message, GlobalQuery& query) { actor.on(message, query); }) {
    compile_error<"the handler of {0} for {1} returns a value; make it return void, and call reply()", A, M>();
  } else if constexpr (requires(A& actor, const M& message, GlobalQuery& query) { actor.on(message, query); }) {
    compile_error<
        "the query handler of {0} for {1} lacks `const`; add it after the parameters, or take a lockstep::Context& to "
        "change the actor",
        A, M>();
  } else {
    compile_error<
        "{0} lists {1}, but has no handler for it; add a public `void on(const {1}&, lockstep::Context&)`, or `void "
        "on(const {1}&, lockstep::Query&) const` for a query",
        A, M>();
  }
}

template <class A, class M>
consteval bool check_handler() {
  if constexpr (!Handles<A, M> && !HandlesQuery<A, M>) {
    explain_missing_handler<A, M>();
  } else if constexpr (Handles<A, M> && HandlesQuery<A, M>) {
    compile_error<
        "{0} has both a handler and a query handler for {1}; queries are not journaled, so use a separate message type "
        "for the query",
        A, M>();
  } else if constexpr (HandlesQuery<A, M> && ReceivesOf<A>::template contains<M>) {
    compile_error<"{0} lists the query {1} in Receives, but only clients send queries; move it to Accepts", A, M>();
  }
  return Handles<A, M> != HandlesQuery<A, M>;
}

template <class A, class M>
consteval void check_reply_to() {
  if constexpr (!AcceptsOf<A>::template contains<M>)
    compile_error<"{0} has a ReplyTo for {1}, which is not listed in Accepts; name the request, then its replies", A,
                  M>();
}

template <class Outcome>
inline constexpr DeclaredReply declared_reply{message_id<Outcome>, Outcome::GetFullyQualifiedName(), false,
                                              schema_of<Outcome>()};
template <class Error>
inline constexpr DeclaredReply declared_reply<Refusal<Error>>{message_id<Error>, Error::GetFullyQualifiedName(), true,
                                                              schema_of<Error>()};
template <>
inline constexpr DeclaredReply declared_reply<void>{};

template <class Declaration>
struct ReplyTable;
template <class Request, class... Outcomes>
struct ReplyTable<ReplyTo<Request, Outcomes...>> {
  static constexpr DeclaredReply value[] = {declared_reply<Outcomes>...};
};

template <class A, class M, class... Rs>
consteval std::span<const DeclaredReply> find_replies(Replies<Rs...>) {
  (check_reply_to<A, typename Rs::RequestType>(), ...);
  std::span<const DeclaredReply> found;
  ((found = std::same_as<typename Rs::RequestType, M> ? std::span<const DeclaredReply>(ReplyTable<Rs>::value) : found),
   ...);
  return found;
}

template <class A, class M>
inline constexpr std::span<const DeclaredReply> replies_of = [] {
  if constexpr (requires { typename A::Replies; }) {
    return find_replies<A, M>(typename A::Replies{});
  } else {
    return std::span<const DeclaredReply>();
  }
}();

/// Makes the handler of a client's message fail if its outcome is not in `declared`.
struct ReplyCheck {
  static void run(const Context& cx, std::span<const DeclaredReply> declared) {
    if (cx.is_from_client()) run(cx.stage_, declared);
  }
  static void run(const Query& query, std::span<const DeclaredReply> declared) { run(query.stage_, declared); }
  static void run(const EffectStage& stage, std::span<const DeclaredReply> declared);
};

struct HandlerEnd {
  /// Runs after each handler of an A.
  template <class A>
  static void run(std::byte* root, [[maybe_unused]] Context& cx) {
    clear_padding<A>(root, 1);
    if constexpr (HasIndexes<A> || HasMetrics<A>) cx.stage_.note_tracked_fields();
  }
  /// Also runs after upgraded(). A refusal would reach the client of a transaction that has invoked the actor.
  static void end_upgrade(Context& cx) {
    cx.header_->awaits_upgrade = 0;
    if (pending_trap() == TrapKind::refused)
      first_trap = {TrapKind::misuse, "upgraded() cannot refuse()", 0, first_trap.stack_number};
  }
};

/// Returns `tx` as a Context if the handler accepts that. A handler that takes `auto&` thus cannot invoke, which would
/// go unnoticed by Handler::is_transaction.
template <bool accepts_context>
[[gnu::always_inline]] inline std::conditional_t<accepts_context, Context&, Transaction&> context_in(Transaction& tx) {
  return tx;
}

template <class A>
void construct(std::byte* root) {
  ::new (static_cast<void*>(root)) A{};
  keep_zeros<A>(root);
  clear_padding<A>(root, 1);
}

// Tests fill the unused stack before a handler, to expose its uninitialised variables. Without optimisation, the calls
// that compute the handler's arguments overwrite the start of that pattern. This macro moves the handler beyond them.
#ifdef __OPTIMIZE__
#define LOCKSTEP_SKIP_USED_STACK() static_cast<void>(0)
#else
#define LOCKSTEP_SKIP_USED_STACK() asm volatile("" : : "r"(__builtin_alloca(1024)))
#endif

template <class A>
void start(std::byte* root, Transaction& tx) {
  A& actor = *std::launder(reinterpret_cast<A*>(root));
  auto& cx = context_in<Starts<A, Context>>(tx);
  LOCKSTEP_SKIP_USED_STACK();
  actor.start(cx);
  clear_padding<A>(root, 1);
}

template <class A, class M>
void handle(std::byte* root, const std::byte* payload, Transaction& tx) {
  A& actor = *std::launder(reinterpret_cast<A*>(root));
  const M& message = decode<M>(payload);
  auto& cx = context_in<Handles<A, M, Context>>(tx);
  LOCKSTEP_SKIP_USED_STACK();
  actor.on(message, cx);
  if constexpr (!replies_of<A, M>.empty()) ReplyCheck::run(tx, replies_of<A, M>);
  HandlerEnd::run<A>(root, tx);
}

template <class A, std::uint32_t Release>
void handle_upgrade(std::byte* root, const std::byte*, Transaction& tx) {
  A& actor = *std::launder(reinterpret_cast<A*>(root));
  Context& cx = tx;
  LOCKSTEP_SKIP_USED_STACK();
  actor.upgraded(From<Release>{}, cx);
  HandlerEnd::run<A>(root, tx);
  HandlerEnd::end_upgrade(tx);
}

template <class A, std::uint32_t Release>
consteval std::uint32_t release_of_upgrade(void (A::*)(From<Release>, Context&)) {
  return Release;
}
template <class A, std::uint32_t Release>
consteval std::uint32_t release_of_upgrade(void (A::*)(From<Release>, Context&) const) {
  return Release;
}
template <class A>
concept HandlesUpgrade = requires { release_of_upgrade(&A::upgraded); };

template <class A, class M>
void reply(const std::byte* root, const std::byte* payload, GlobalQuery& query) {
  std::launder(reinterpret_cast<const A*>(root))->on(decode<M>(payload), query);
  if constexpr (!replies_of<A, M>.empty()) ReplyCheck::run(query, replies_of<A, M>);
}

template <class A, class M>
Probe* start_probes(const std::byte* root, const std::byte* payload, Probe* next) {
  return start_probes(typename A::Prefetches{}, *std::launder(reinterpret_cast<const A*>(root)), decode<M>(payload),
                      next);
}

template <class A, class M>
ShortAddress* name_actors(const std::byte* payload, ShortAddress* next) {
  return name_actors(typename A::Prefetches{}, decode<M>(payload), next);
}

template <class A, class M>
consteval Handler handler() {
  Handler result{message_id<M>, M::GetFullyQualifiedName(), verify<M>, nullptr, nullptr};
  result.access = checked_access<A, AcceptsOf<A>::template access_to<M>>();
  result.schema = schema_of<M>();
  result.replies = replies_of<A, M>;
  result.keys = key_rule<A>();
  if constexpr (requires { typename A::Prefetches; }) {
    if constexpr (!handles_hinted_messages<A>(typename A::Prefetches{}))
      compile_error<
          "a Prefetch of {0} names a message that is not in Accepts or Receives; list the message, or remove the "
          "Prefetch",
          A>();
    constexpr std::size_t hints = count_hints<M>(typename A::Prefetches{});
    if constexpr (hints > max_hints_per_message)
      compile_error<"the Prefetches of {0} have more than four hints for {1}; remove some", A, M>();
    constexpr std::size_t actor_hints = count_actor_hints<M>(typename A::Prefetches{});
    if constexpr (actor_hints != 0) result.name_actors = name_actors<A, M>;
    if constexpr (hints != actor_hints) result.start_probes = start_probes<A, M>;
  }
  if constexpr (check_handler<A, M>()) {
    if constexpr (Handles<A, M>) {
      result.handle = handle<A, M>;
      result.is_transaction = !Handles<A, M, Context>;
      result.creates = true;
      if constexpr (HasCreates<A>) result.creates = A::Creates::template contains<M>;
    } else {
      result.reply = reply<A, M>;
      result.is_global = !requires(const A& actor, const M& message, Query& query) { actor.on(message, query); };
    }
  }
  return result;
}

template <class A, class Received>
consteval bool check_listed_once() {
  if constexpr (AcceptsOf<A>::template contains<Received>)
    compile_error<
        "{0} lists {1} in both Accepts and Receives; keep it in Accepts if clients may send it, and otherwise in "
        "Receives",
        A, Received>();
  return true;
}

template <class A, class Accepted, class Received>
struct HandlerTable;
template <class A, class... As, class... Rs>
struct HandlerTable<A, MessageList<As...>, Receives<Rs...>> {
  static_assert((check_listed_once<A, Rs>() && ...));
  static constexpr std::array<Handler, MessageList<As..., Rs...>::count> value{handler<A, As>()...,
                                                                               handler<A, Rs>()...};
};

template <class A, class Request, class Answer, class Cx = Transaction>
concept HandlesAnswer = requires(A& actor, const Request& request, const Answer& answer, Cx& cx) {
  { actor.answered(request, answer, cx) } -> std::same_as<void>;
};
template <class A, class Request, class Cx = Transaction>
concept HandlesFailure = requires(A& actor, const Request& request, Cx& cx) {
  { actor.failed(request, TrapKind::none, cx) } -> std::same_as<void>;
};
template <class A, class Request, class Answer, class Cx = Transaction>
concept HandlesOutcomes = HandlesAnswer<A, Request, Answer, Cx> && HandlesFailure<A, Request, Cx>;

/// Not inlined, because the compiler could merge the code of failed() and answered(), and a debugger would then name
/// the wrong one.
template <class A, class Request>
[[gnu::noinline]] void handle_failure(A& actor, const Delivery& outcome, Transaction& tx) {
  if (outcome.failure == TrapKind::in_doubt)
    return note_trap(TrapKind::in_doubt, "an operator must decide the outcome with `lockstep recover resolve`");

  const Request& request = decode<Request>(outcome.call_request.data());
  auto& cx = context_in<HandlesFailure<A, Request, Context>>(tx);
  LOCKSTEP_SKIP_USED_STACK();
  actor.failed(request, outcome.failure, cx);
}

template <class A, class Request, class Answer>
void handle_outcome(std::byte* root, const std::byte* payload, Transaction& tx) {
  A& actor = *std::launder(reinterpret_cast<A*>(root));
  const auto& outcome = *reinterpret_cast<const Delivery*>(payload);
  if (outcome.failure == TrapKind::none) {
    const Request& request = decode<Request>(outcome.call_request.data());
    const Answer& answer = decode<Answer>(outcome.payload.data());
    auto& cx = context_in<HandlesAnswer<A, Request, Answer, Context>>(tx);
    LOCKSTEP_SKIP_USED_STACK();
    actor.answered(request, answer, cx);
  } else {
    handle_failure<A, Request>(actor, outcome, tx);
  }
  HandlerEnd::run<A>(root, tx);
}

template <class A, class Request, class Answer, std::uint32_t answer_bytes>
consteval CallType call_type(Call<Request, Answer, answer_bytes>) {
  if constexpr (!HandlesAnswer<A, Request, Answer>)
    compile_error<
        "{0} has no handler for the answer to its Call of {1}; add a public `void answered(const {1}&, const {2}&, "
        "lockstep::Context&)`",
        A, Request, Answer>();
  if constexpr (!HandlesFailure<A, Request>)
    compile_error<
        "{0} has no handler for the failure of its Call of {1}; add a public `void failed(const {1}&, "
        "lockstep::TrapKind, lockstep::Context&)`",
        A, Request>();

  Handler outcome{.message_type = message_id<Request>, .message_name = Request::GetFullyQualifiedName()};
  if constexpr (HandlesOutcomes<A, Request, Answer>) outcome.handle = handle_outcome<A, Request, Answer>;
  outcome.is_transaction = !HandlesOutcomes<A, Request, Answer, Context>;
  outcome.schema = schema_of<Request>();
  return {outcome.message_type, outcome.message_name,
          message_id<Answer>,   Answer::GetFullyQualifiedName(),
          answer_bytes,         outcome,
          schema_of<Answer>()};
}

template <class A, class List>
struct CallTable;
template <class A, class... Cs>
struct CallTable<A, Calls<Cs...>> {
  static constexpr std::array<CallType, Calls<Cs...>::count> value{call_type<A>(Cs{})...};
};

template <class A, class M>
consteval void check_creator() {
  if constexpr (!Lists<A, M> || !Handles<A, M>)
    compile_error<"{0} lists {1} in Creates; list only messages from Accepts or Receives there, and no queries", A,
                  M>();
}

template <class A, class... Ms>
consteval void check_creates(Creates<Ms...>) {
  if constexpr (sizeof...(Ms) == 0)
    compile_error<"the Creates of {0} is empty; list the messages that create the actor", A>();
  (check_creator<A, Ms>(), ...);
}

template <class A, class M>
concept ListsCall = A::Calls::template contains<M>;

template <class A, class M, bool is_outcome>
constexpr auto check_listed() {
  if constexpr (is_outcome && !ListsCall<A, M>) {
    compile_error<
        "{0} has answered() or failed() for {1}, which it cannot call; add a lockstep::Call<{1}, ANSWER> to its Calls, "
        "or delete the handler",
        A, M>();
  } else if constexpr (!is_outcome && !Lists<A, M>) {
    compile_error<
        "{0} has a handler for {1}, but does not list it; add it to Accepts if clients may send it, or else to "
        "Receives",
        A, M>();
  }
}

/// C++ cannot enumerate overloads. But overload resolution tries to convert this argument to the message of each one,
/// and so calls check_listed(). The conversion is never chosen.
template <class A, bool is_outcome>
struct HandlerProbe {
  template <Message M>
    requires(!std::is_void_v<decltype(check_listed<A, M, is_outcome>())>)
  operator const M&() const volatile;
};

/// Rejects a handler that no list names, because it would never run.
template <class A>
consteval void check_unlisted_handlers() {
  // A generic handler cannot take a volatile rvalue as its `const auto&`, so its body is not instantiated.
  using Request = volatile HandlerProbe<A, false>;
  using Called = volatile HandlerProbe<A, true>;
  [[maybe_unused]] constexpr bool results[] = {
      requires(A& actor, Transaction& tx) { actor.on(std::declval<Request>(), tx); },
      requires(A& actor, Transaction& tx) { actor.answered(std::declval<Called>(), AnyField{}, tx); },
      requires(A& actor, Transaction& tx) { actor.failed(std::declval<Called>(), TrapKind::none, tx); }};
}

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
  if constexpr (!HasName<A>)
    compile_error<"the actor type {0} has no name; add `static constexpr auto name = \"...\";`", A>();
  if constexpr (!HasAccepts<A> && !HasReceives<A>)
    compile_error<"the actor type {0} lists no messages; add a public `using Accepts = lockstep::Accepts<...>;`", A>();
  return HasName<A> && (HasAccepts<A> || HasReceives<A>);
}

LOCKSTEP_DECLARES(Accepts);
LOCKSTEP_DECLARES(Receives);
LOCKSTEP_DECLARES(Sends);
LOCKSTEP_DECLARES(Calls);
LOCKSTEP_DECLARES(Creates);
LOCKSTEP_DECLARES(Replies);
LOCKSTEP_DECLARES(Keys);
LOCKSTEP_DECLARES(Indexes);
LOCKSTEP_DECLARES(Metrics);
LOCKSTEP_DECLARES(Prefetches);
LOCKSTEP_DECLARES(PublicStreams);
LOCKSTEP_DECLARES(arena_bytes);
LOCKSTEP_DECLARES(listable);
LOCKSTEP_DECLARES(exemptions);
LOCKSTEP_DECLARES(queries_initial_state);
LOCKSTEP_DECLARES(start);
LOCKSTEP_DECLARES(upgraded);
LOCKSTEP_DECLARES(invariants);
LOCKSTEP_DECLARES(idle_invariants);

/// Rejects the optional members that the SDK cannot see, and would therefore ignore.
template <class A>
consteval void check_hooks() {
  if constexpr (std::is_final_v<A>)
    compile_error<"the actor type {0} cannot be final, because its hooks could not be checked; remove `final`", A>();
  if constexpr (!Starts<A> && Declares_start<A>)
    compile_error<
        "{0}::start() would never be called; declare it as public `void start(lockstep::Context&)`, or rename it", A>();
  if constexpr (!HandlesUpgrade<A> && Declares_upgraded<A>)
    compile_error<
        "{0}::upgraded() would never be called; declare only one, as public `void upgraded(lockstep::From<RELEASE>, "
        "lockstep::Context&)`, or rename it",
        A>();

#define LOCKSTEP_REQUIRE_PUBLIC(Name, use)                \
  if constexpr (!requires { use; } && Declares_##Name<A>) \
  compile_error<"{0}::" #Name " would be ignored; make it public", A>()
  LOCKSTEP_REQUIRE_PUBLIC(Accepts, typename A::Accepts);
  LOCKSTEP_REQUIRE_PUBLIC(Receives, typename A::Receives);
  LOCKSTEP_REQUIRE_PUBLIC(Sends, typename A::Sends);
  LOCKSTEP_REQUIRE_PUBLIC(Calls, typename A::Calls);
  LOCKSTEP_REQUIRE_PUBLIC(Creates, typename A::Creates);
  LOCKSTEP_REQUIRE_PUBLIC(Replies, typename A::Replies);
  LOCKSTEP_REQUIRE_PUBLIC(Keys, typename A::Keys);
  LOCKSTEP_REQUIRE_PUBLIC(Indexes, typename A::Indexes);
  LOCKSTEP_REQUIRE_PUBLIC(Metrics, typename A::Metrics);
  LOCKSTEP_REQUIRE_PUBLIC(Prefetches, typename A::Prefetches);
  LOCKSTEP_REQUIRE_PUBLIC(PublicStreams, typename A::PublicStreams);
  LOCKSTEP_REQUIRE_PUBLIC(arena_bytes, A::arena_bytes);
  LOCKSTEP_REQUIRE_PUBLIC(listable, A::listable);
  LOCKSTEP_REQUIRE_PUBLIC(exemptions, A::exemptions);
  LOCKSTEP_REQUIRE_PUBLIC(queries_initial_state, A::queries_initial_state);
#undef LOCKSTEP_REQUIRE_PUBLIC
}

/// An argument that is ambiguous if invariants() has both overloads, even if one is private.
struct AnyInvariants {
  operator Invariants&() const;
  operator GlobalInvariants&() const;
};

template <class A>
consteval std::uint64_t arena_bytes_of() {
  if constexpr (requires { A::arena_bytes; }) {
    if constexpr (A::arena_bytes < 4096 || A::arena_bytes % 4096 != 0 || A::arena_bytes > std::uint64_t{1} << 36)
      compile_error<"{0}::arena_bytes must be a multiple of 4096 between 4 KiB and 64 GiB", A>();
    return A::arena_bytes;
  } else {
    return HostedSearch{}.add<A>() == 0 ? default_arena_bytes : default_hosted_arena_bytes;
  }
}

template <class A, auto function>
void check_invariants(const std::byte* root, Invariants& check) {
  (std::launder(reinterpret_cast<const A*>(root))->*function)(check);
}

/// A function of the right name with a wrong signature is an error, because it would silently never run.
template <class A>
consteval void find_invariants(ActorType& type) {
  using OfActor = void (A::*)(Invariants&) const;
  using OfAll = void (*)(GlobalInvariants&);
  constexpr bool has_own = requires { static_cast<OfActor>(&A::invariants); };
  constexpr bool has_global = requires { static_cast<OfAll>(&A::invariants); };
  constexpr bool has_idle_own = requires { static_cast<OfActor>(&A::idle_invariants); };
  constexpr bool has_idle_global = requires { static_cast<OfAll>(&A::idle_invariants); };
  constexpr bool is_well_declared =
      has_own == requires(A& actor, Invariants& check) { actor.invariants(check); } &&
      has_global == requires(A& actor, GlobalInvariants& check) { actor.invariants(check); } &&
      has_idle_own == requires(A& actor, Invariants& check) { actor.idle_invariants(check); } &&
      has_idle_global == requires(A& actor, GlobalInvariants& check) { actor.idle_invariants(check); } &&
      (has_own || has_global || !Declares_invariants<A>) &&
      (has_own == has_global || requires(A& actor) { actor.invariants(AnyInvariants{}); }) &&
      (has_idle_own == has_idle_global || requires(A& actor) { actor.idle_invariants(AnyInvariants{}); }) &&
      (has_idle_own || has_idle_global || !Declares_idle_invariants<A>);
  if constexpr (!is_well_declared)
    compile_error<
        "invariants() or idle_invariants() of {0} is private or has a wrong signature; declare it as `void "
        "NAME(lockstep::Invariants&) const` or as `static void NAME(lockstep::GlobalInvariants&)`",
        A>();

  if constexpr (has_own) type.invariants.of_actor = check_invariants<A, static_cast<OfActor>(&A::invariants)>;
  if constexpr (has_idle_own)
    type.idle_invariants.of_actor = check_invariants<A, static_cast<OfActor>(&A::idle_invariants)>;
  if constexpr (has_global) type.invariants.of_all = &A::invariants;
  if constexpr (has_idle_global) type.idle_invariants.of_all = &A::idle_invariants;
}

template <class A>
consteval std::span<const Exemption> exemptions_of() {
  if constexpr (requires { std::span<const Exemption>(A::exemptions); }) {
    if constexpr (std::ranges::any_of(A::exemptions, [](const Exemption& each) { return each.reason.empty(); }))
      compile_error<"an exemption of {0} has no reason; say why the code cannot change a handler's result", A>();
    return A::exemptions;
  } else {
    return {};
  }
}

template <class A>
consteval const char* print_type() {
  return __PRETTY_FUNCTION__;
}

template <class A>
consteval ActorType make_actor_type() {
  ActorType result;
  if constexpr (check_actor<A>()) {
    check_hooks<A>();
    result.id = actor_id<A>;
    result.root_bytes = static_cast<std::uint32_t>(sizeof(A));
    result.name = A::name;
    result.arena_bytes = arena_bytes_of<A>();
    result.keys = key_rule<A>();
    result.is_listable = Listable<A>;
    if constexpr (check_state<A>()) {
      result.table = state_table<A>;
      result.hosted = hosted_fields<A>;
      StreamTable<A, arena_bytes_of<A>()>::check();
      result.streams = StreamTable<A, arena_bytes_of<A>()>::value;
    }
    result.construct = construct<A>;
    if constexpr (Starts<A>) result.start = start<A>;
    result.starts_transaction = Starts<A> && !Starts<A, Context>;
    if constexpr (HandlesUpgrade<A>) {
      constexpr std::uint32_t from = release_of_upgrade(&A::upgraded);
      result.upgraded = {upgrade_message_type, upgrade_message_name, nullptr, handle_upgrade<A, from>};
      result.upgraded_from = from;
    }
    if constexpr (HasIndexes<A>) result.indexes = IndexTable<A>::functions;
    if constexpr (HasMetrics<A>) result.metrics = MetricTable<A>::value;
    result.has_tracked_fields = HasIndexes<A> || HasMetrics<A>;
    if constexpr (requires { A::queries_initial_state; }) {
      if constexpr (A::queries_initial_state && Starts<A>)
        compile_error<"{0} has both queries_initial_state and start(), which a query cannot run; remove one of them",
                      A>();
      result.queries_initial_state = A::queries_initial_state;
    }
    result.handlers = HandlerTable<A, typename AcceptsOf<A>::Messages, ReceivesOf<A>>::value;
    if constexpr (HasSends<A>) result.sends = IdTable<typename A::Sends>::value;
    if constexpr (requires { typename A::Calls; }) result.calls = CallTable<A, typename A::Calls>::value;
    if constexpr (HasCreates<A>) check_creates<A>(typename A::Creates{});
    check_unlisted_handlers<A>();
    find_invariants<A>(result);
    result.exemptions = exemptions_of<A>();
    result.printed_type = print_type<A>();
    if constexpr (name_id(A::name) == link_type) result.relay = A::relay;
  }
  return result;
}

}  // namespace detail

template <class A>
inline constexpr ActorType actor_type = detail::make_actor_type<A>();

}  // namespace lockstep
