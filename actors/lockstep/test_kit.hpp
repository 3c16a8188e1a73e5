// SPDX-License-Identifier: Apache-2.0
#pragma once

/// TestKit runs actors on the production executor with a manual clock. It needs no sockets, disk or test framework.
///
///     lockstep::TestKit<Bank> kit;
///     const auto bank = lockstep::ref<Bank>(7);
///     kit.send<Deposit>(bank, 1u, 100);
///     kit.expect<Balance>([](const Balance& b) { CHECK(b.amount() == 100); });
///     kit.advance(48h);
///
/// Every test also checks determinism. The destructor replays all input on three executors (one, with
/// transactions), with the actors at different memory addresses, and checks that the state and output hashes match the
/// first run.
///
/// Every handler and query runs in checked mode (docs/reference/checked-mode.md). A write to actor state that bypasses
/// the undo log fails the test, and the failure names the actor, the message and the field. A read of the clock,
/// entropy, the environment or a file fails the test with a backtrace.
///
/// The actors' invariants (lockstep/invariants.hpp) are checked as the test runs, and a broken one fails the test.
///
/// A failed expectation throws TestFailure. A replay mismatch prints the first difference and aborts. on_failure()
/// overrides both. Not thread-safe.

#include <chrono>
#include <cstdint>
#include <deque>
#include <functional>
#include <map>
#include <memory>
#include <optional>
#include <span>
#include <stdexcept>
#include <string>
#include <string_view>
#include <type_traits>
#include <utility>
#include <vector>

#include "lockstep/actor.hpp"
#include "lockstep/application.hpp"
#include "lockstep/detail/encode.hpp"
#include "lockstep/limits.hpp"
#include "lockstep/state_view.hpp"

namespace lockstep {

/// Reports a failed expectation or an invalid use of a TestKit. See TestKitCore::on_failure().
class TestFailure : public std::logic_error {
 public:
  using std::logic_error::logic_error;
};

/// The initial state and the checks of a TestKit. By default, a test starts without actors at 2026-01-01 00:00 UTC.
struct TestKitOptions {
  std::uint64_t seed = 1;                                                     ///< Seed for Context::random().
  Time start = Time(std::chrono::sys_days{std::chrono::year{2026} / 1 / 1});  ///< Initial time.
  Limits limits = {};  ///< Invalid limits make the constructor throw TestFailure.
  /// A data directory or backup to replay, usually from `journal cut`. If set, the three options above are ignored. It
  /// is not modified. The test starts before the journal's first batch. The program may be any later release than
  /// the one that wrote the journal. The initial state is then migrated, as for `snapshot`.
  std::string journal = {};
  /// A sequence number or timestamp in `journal`. The test starts at the last state before it, and covers that release.
  /// By default, it covers the newest release that the program can run.
  std::string from = {};
  bool run_skipped = false;  ///< Also runs the handler calls in `journal` that were skipped.
  bool check_calls = true;   ///< If false, handlers may make system calls, for example to time themselves.
  /// A chain of actor-to-actor messages that is longer than `max_rounds` continues in later batches. If this option is
  /// true, send() and together() run batches until the chain ends, and fail the test after 10,000 batches. If false,
  /// they run one batch, so that a test can send requests in the middle of a chain.
  bool run_deferred = true;
  std::uint32_t release = 1;                     ///< See Program::release.
  std::vector<std::string> retired_actors = {};  ///< See Program::retired_actors.
  /// A snapshot file to start from, which replaces `seed` and `start`. The snapshot's limits apply unless `limits` is
  /// set. A snapshot of the previous release is migrated in memory. The constructor throws TestFailure if the migration
  /// fails or if running the migration twice gives different results. It runs the upgraded() of all actors, unless
  /// `run_deferred` is false. They then run in the following batches, as on a node.
  std::string snapshot = {};
  /// If true, the test fails if a hosted object cannot be saved, constructed again or rebuilt. The checks work on
  /// copies.
  bool check_hosted = true;
};

/// One item that a subscriber would receive: an event, or a notice that events were lost or the stream was reset.
struct TestStreamItem {
  StreamItemKind kind = StreamItemKind::event;
  StreamPosition position = {};  ///< The position after this item.
  std::uint32_t message_type = 0;
  std::vector<std::byte> message = {};

  template <Message E>
  [[nodiscard]] bool is() const {
    return message_type == message_id<E>;
  }
  /// Returns the event, or null if this item is not an E.
  template <Message E>
  [[nodiscard]] const E* as() const {
    return is<E>() ? &decode<E>(message.data()) : nullptr;
  }
};

/// What a client gets for one request or query. See TestKitCore::next().
struct TestResult {
  /// Each kind but `none` is what the TestKitCore::expect function of that name expects.
  enum class Kind { none, reply, refusal, no_reply, trap, incomplete, stuck, forbidden };

  Kind kind = Kind::none;
  TrapKind trap = TrapKind::none;  ///< Set for `trap`, `incomplete` and `stuck`.
  std::uint32_t message_type = 0;  ///< Set for `reply` and `refusal`.
  std::vector<std::byte> message = {};

  [[nodiscard]] bool is_refusal() const { return kind == Kind::refusal; }
  template <Message M>
  [[nodiscard]] bool is() const {
    return message_type == message_id<M>;
  }
  /// Returns the reply or the refusal, or null if it is not an M. The pointer is valid as long as this object.
  template <Message M>
  [[nodiscard]] const M* as() const {
    return is<M>() ? &decode<M>(message.data()) : nullptr;
  }
};

/// The non-template base of TestKit.
class TestKitCore {
 public:
  TestKitCore(const Application& application, const TestKitOptions& options);
  ~TestKitCore();
  TestKitCore(const TestKitCore&) = delete;
  TestKitCore& operator=(const TestKitCore&) = delete;

  /// Sets the principal of the following requests and queries. The initial principal is `anonymous`, which is a
  /// service. The kit enforces the Access of each message, as a node does; see expect_forbidden().
  void act_as(Principal principal);

  /// Opens a session, as a native client does, and sends the following requests in it. Returns its number. Until then,
  /// requests have no session, like those over HTTP.
  std::uint64_t open_session();
  /// Sends the following requests in an open session, or in none if `session` is 0.
  void use_session(std::uint64_t session);
  /// Ends a session, and runs the timers that Context::at_session_end() has set for it. If the session is in use, the
  /// following requests have none.
  void end_session(std::uint64_t session);

  /// Sends a client request and runs it to completion, including any resulting actor messages.
  template <Message M, class A, class Key, class... Args>
  void send(Ref<A, Key> to, const Args&... fields) {
    if constexpr (detail::check_accepted<A, M>())
      send_bytes(to.address(), message_id<M>, builder_.encode<M>(fields...));
  }
  template <Message M, class Actor, class Key>
  void send(Ref<Actor, Key> to, const Fields<M>& named) {
    detail::with_arguments<M>(named, [&](const auto&... fields) { send<M>(to, fields...); });
  }
  LOCKSTEP_EXPLAIN_NAMED_FIELDS(send);

  /// Sends a request or runs a query whose fields are given as JSON, as `journal dump` prints them.
  template <Message M, class A, class Key>
  void send_json(Ref<A, Key> to, std::string_view fields) {
    if constexpr (detail::check_accepted<A, M>()) send_text(to.address(), message_id<M>, fields);
  }

  /// Makes the next Context::call() with an M fail. The callee does not run, and failed() gets TrapKind::skipped.
  template <Message M>
  void fail_next_call() {
    fail_next_call(message_id<M>);
  }

  /// Does what `recover resolve --abandon` does, for every stuck call. The failed() handlers run before this returns.
  void abandon_stuck_calls();

  /// Runs the callback `sends`, then executes all the requests that it sent as one batch.
  template <class Sends>
  void together(Sends&& sends) {
    open_batch();
    sends();
    close_batch();
  }

  /// Runs a query on the current state.
  template <Message M, class A, class Key, class... Args>
  void query(Ref<A, Key> to, const Args&... fields) {
    if constexpr (detail::check_accepted<A, M>())
      query_bytes(to.address(), message_id<M>, builder_.encode<M>(fields...));
  }
  template <Message M, class Actor, class Key>
  void query(Ref<Actor, Key> to, const Fields<M>& named) {
    detail::with_arguments<M>(named, [&](const auto&... fields) { query<M>(to, fields...); });
  }
  LOCKSTEP_EXPLAIN_NAMED_FIELDS(query);

  /// Consumes the oldest pending result, of whatever kind, for a test that compares it with a model. Fails the test if
  /// there is none.
  [[nodiscard]] TestResult next();

  /// Consumes the oldest pending reply, which must be an M, and passes it to `check`. If `check` returns a
  /// value, false fails the test. Returns true unless the test has failed.
  template <Message M, class Check>
  bool expect(Check&& check) {
    const std::byte* const payload = take_reply(message_id<M>, M::GetFullyQualifiedName());
    return payload != nullptr && passes<M>(check, payload);
  }
  /// Consumes the oldest pending reply, and checks only that it is an M.
  template <Message M>
  bool expect() {
    return expect<M>([](const M&) {});
  }
  /// Like expect(), for a request that the actor refused with an M.
  template <Message M, class Check>
  bool expect_refusal(Check&& check) {
    const std::byte* const payload = take_reply(message_id<M>, M::GetFullyQualifiedName(), true);
    return payload != nullptr && passes<M>(check, payload);
  }
  template <Message M>
  bool expect_refusal() {
    return expect_refusal<M>([](const M&) {});
  }

  /// Expects that the oldest unchecked request failed with `kind`.
  bool expect_trap(TrapKind kind);
  /// Expects that the oldest unchecked request or query did not run, because its Access does not admit the principal.
  /// Inside together(), such a rejection precedes the replies of the batch.
  bool expect_forbidden();
  /// Expects that the oldest unchecked request succeeded without a reply.
  bool expect_no_reply();
  /// Expects that the handler of the oldest unchecked request succeeded, but that a later handler caused by the same
  /// request failed with `kind`.
  bool expect_incomplete(TrapKind kind);
  /// Expects that the oldest unchecked request made a call whose answered() or failed() handler failed with `kind`.
  bool expect_stuck(TrapKind kind);
  /// Expects that no replies are pending.
  bool expect_none();

  /// Returns what a subscriber would receive from the position `after`, without heartbeats. A service can also read
  /// private streams here. Throws TestFailure if the actor type has no such stream, if its Access does not admit the
  /// user, or if may_read() denies the stream or traps.
  template <class A, class Key>
  [[nodiscard]] std::vector<TestStreamItem> events(Ref<A, Key> actor, std::string_view stream,
                                                   StreamPosition after = {}) {
    return events_of(actor.address(), stream, after);
  }

  /// Returns all traps so far, oldest first. This includes traps in timers and actor messages, which no client may see.
  [[nodiscard]] const std::vector<TrapReport>& traps() const;
  /// Expects that traps() is empty.
  bool expect_no_traps();
  /// Expects that traps() has none of this kind.
  bool expect_no_traps(TrapKind kind);
  /// Expects that no call is waiting for its answered() or failed() handler to be retried.
  bool expect_no_stuck_calls();

  /// Advances the clock and fires each due timer at its deadline.
  void advance(Duration by);
  /// Advances the clock without running a batch, as when a node is busy or down. Due timers fire at the start of the
  /// next batch. If together() has already sent a request, they fire in the batch after that one.
  void skip_time(Duration by);
  /// Returns the time of the manual clock, which does not follow real time.
  [[nodiscard]] Time now() const;
  /// Returns the value that a node would export for one of the Metrics of actor type A. Throws TestFailure if the type
  /// has no metric of that name.
  template <class A>
  [[nodiscard]] double metric(std::string_view name) const {
    return metric_of(detail::actor_id<A>, name);
  }
  /// Returns the hash of all actor state.
  [[nodiscard]] Digest hash() const;
  /// Writes the current state as a snapshot file in `directory`, for the tests of the next release. Returns its path.
  /// First saves all hosted objects, as an upgrade does.
  std::string save_snapshot(const std::string& directory);

  /// Returns an actor's state, which is valid until the next handler runs. Throws TestFailure if the actor does not
  /// exist. A Hosted appears as the saved form of its current object.
  template <class A, class Key>
  [[nodiscard]] StateView state(Ref<A, Key> actor) const {
    return state_of(actor.address(), A::name);
  }
  /// Calls reader(const A&) with an actor, as a query would, and returns a copy of the result. The function may use the
  /// actor's hosted objects, but not the kit. Throws TestFailure if the actor does not exist or if the function traps.
  template <class A, class Key, class Reader>
  auto read(Ref<A, Key> actor, Reader reader) {
    using Value = std::decay_t<std::invoke_result_t<Reader&, const A&>>;
    if constexpr (std::is_void_v<Value>) {
      read_actor(actor.address(), A::name, [&](const void* root) { reader(*static_cast<const A*>(root)); });
    } else {
      std::optional<Value> value;
      read_actor(actor.address(), A::name,
                 [&](const void* root) { value.emplace(reader(*static_cast<const A*>(root))); });
      return std::move(value).value();
    }
  }
  /// Saves each hosted object that has changed, and constructs it again. A node may do so after any handler.
  void save_objects();

  // The following functions need TestKitOptions::journal, and must come before any send() or advance(). They run whole
  // batches, because the order of execution depends on the batch boundaries.

  /// Replays the journal up to, but not including, the batch that contains `seq`.
  void replay_before(std::uint64_t seq);
  /// Replays the journal through the batch that contains `seq`. Keeps the reply to that request for expect(), and
  /// discards other replies.
  void replay_through(std::uint64_t seq);
  /// Replays the journal through the last batch that started at or before `time`.
  void replay_through(Time time);
  void replay_all();
  /// Expects that the journal has at least one recorded hash for the replayed batches, and that the replay reproduced
  /// every such hash.
  bool expect_recorded_hashes();

  /// Reports failures to `handler` instead of throwing or aborting.
  void on_failure(std::function<void(const std::string&)> handler);

 private:
  friend class TestRelay;
  struct Core;

  void send_bytes(const Address& to, std::uint32_t message_type, std::span<const std::byte> payload);
  void send_text(const Address& to, std::uint32_t message_type, std::string_view json);
  void fail_next_call(std::uint32_t message_type);
  void query_bytes(const Address& to, std::uint32_t message_type, std::span<const std::byte> payload);
  [[nodiscard]] std::vector<TestStreamItem> events_of(const Address& actor, std::string_view stream,
                                                      StreamPosition after);
  [[nodiscard]] double metric_of(std::uint32_t actor_type, std::string_view name) const;
  void open_batch();
  void close_batch();
  [[nodiscard]] const std::byte* take_reply(std::uint32_t message_type, const char* name, bool is_refusal = false);
  template <class M, class Check>
  bool passes(Check& check, const std::byte* payload) {
    if constexpr (std::is_void_v<decltype(check(decode<M>(payload)))>) {
      check(decode<M>(payload));
    } else if (!check(decode<M>(payload))) {
      fail_check(M::GetFullyQualifiedName());
      return false;
    }
    return true;
  }
  void fail_check(const char* name) const;
  void read_actor(const Address& address, const char* type, const std::function<void(const void*)>& reader);
  [[nodiscard]] StateView state_of(const Address& address, const char* type) const;

  std::unique_ptr<Core> core_;
  MessageBuilder builder_;
};

/// Runs the actor types `As` in a unit test, with a manual clock. TestKitCore declares the functions. The destructor
/// replays the test to check determinism, and by default aborts on a mismatch. Not thread-safe.
template <class... As>
class TestKit : public TestKitCore {
 public:
  explicit TestKit(const TestKitOptions& options = {}) : TestKitCore(application<As...>(), options) {}
};

/// Carries the calls between TestKits that stand for groups. Each needs a GroupLink (lockstep/group_link.hpp). Nothing
/// crosses a link until the test says so. A delivery moves its destination's clock up to that of its source.
///
///     lockstep::TestKit<Branch, Link> us, eu;
///     lockstep::TestRelay relay({{"us", us}, {"eu", eu}});
///     us.send<Transfer>(...);
///     relay.run();
class TestRelay {
 public:
  struct Group {
    std::string name;
    TestKitCore& kit;  ///< Must outlive the relay.
  };
  /// If `creates_links` is false, the first deliver() in each direction creates the link at its destination.
  explicit TestRelay(std::vector<Group> groups, bool creates_links = true);

  /// Delivers calls and outcomes in all directions until none is left. Fails the test after 10,000 rounds.
  void run();
  /// Makes one delivery of the calls and outcomes that the group `from` has for the group `to`. Returns false if there
  /// was nothing to deliver. Inside together(), the delivery joins the batch.
  bool deliver(std::string_view from, std::string_view to);
  /// Repeats the latest delivery in that direction, if any, as a second relay could.
  void repeat(std::string_view from, std::string_view to);

 private:
  [[nodiscard]] TestKitCore::Core& core_of(std::string_view name) const;
  [[nodiscard]] std::string_view source_name(std::string_view from, std::string_view to) const;

  std::vector<Group> groups_;
  std::map<std::pair<std::string, std::string>, std::vector<std::byte>> deliveries_;
};

}  // namespace lockstep
