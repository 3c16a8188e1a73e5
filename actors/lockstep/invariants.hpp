// SPDX-License-Identifier: Apache-2.0
#pragma once

/// An invariant is a named condition on actor state. TestKit, `explore`, `verify --invariants` and the trial of an
/// upgrade evaluate invariants, and a serving node never does. They are not part of the manifest, so a new one can be
/// checked against an old journal.
///
/// An actor type declares any of these functions (docs/guides/exploring.md):
///
///     void invariants(lockstep::Invariants& check) const;              // One actor, after each of its handlers.
///     void idle_invariants(lockstep::Invariants& check) const;         // One actor, when no message is in flight.
///     static void invariants(lockstep::GlobalInvariants& check);       // All actors, after every handler.
///     static void idle_invariants(lockstep::GlobalInvariants& check);  // All actors, when no message is in flight.
///
/// A Transaction counts as one handler.
///
/// No message is in flight at the end of a batch that leaves no actor message undelivered, no call stuck and no
/// call to another group open. Timers may be pending. The functions must not change any state. For temporary data, they
/// use the containers of the standard library. An exception, a null dereference or a failed assert() counts as a broken
/// invariant.

#include <fmt/format.h>

#include <concepts>
#include <string>
#include <string_view>
#include <utility>
#include <vector>

#include "lockstep/detail/log_sink.hpp"
#include "lockstep/query.hpp"

namespace lockstep {

/// A timer that has been set, and has neither fired for the last time nor been cancelled.
struct PendingTimer {
  TimerId id = TimerId::none;
  Time deadline = {};         ///< Time::max() for a timer that awaits the end of a session.
  Duration period = {};       ///< Zero if the timer fires once.
  std::uint64_t session = 0;  ///< See Context::at_session_end(). Otherwise 0.
  std::uint32_t message_type = 0;
  const std::byte* payload = nullptr;

  /// Returns the timer's message, or null if it is not an M.
  template <Message M>
  [[nodiscard]] const M* as() const {
    return message_type == message_id<M> ? &decode<M>(payload) : nullptr;
  }
};

namespace detail {

class InvariantSink {
 public:
  [[nodiscard]] virtual Time now() = 0;
  [[nodiscard]] virtual std::vector<PendingTimer> pending_timers() const = 0;
  virtual void passed(std::string_view name) = 0;
  virtual void failed(std::string_view name, std::string detail) = 0;

 protected:
  ~InvariantSink() = default;
};

/// States conditions. The base of Invariants and GlobalInvariants.
class Conditions {
 public:
  explicit Conditions(InvariantSink& sink) : sink_(sink) {}
  Conditions(const Conditions&) = delete;
  Conditions& operator=(const Conditions&) = delete;

  /// States the invariant `name`, which is broken unless `holds`.
  void operator()(std::string_view name, bool holds) const { holds ? sink_.passed(name) : sink_.failed(name, {}); }
  /// Also gives details for the report. They are formatted only if the invariant is broken.
  template <class... Args>
  void operator()(std::string_view name, bool holds, fmt::format_string<Printable<Args>...> format,
                  Args&&... args) const {
    holds ? sink_.passed(name) : sink_.failed(name, fmt::format(format, printable(std::forward<Args>(args))...));
  }

  /// Returns the time of the journal. `deadline > now()` holds if a timer was set, and `created <= now()` holds too.
  /// While a timer of the checked actors is due or waits for memory, a condition may hold just before its deadline
  /// instead. One that follows this call and holds at no time is checked again when that timer has fired, except in the
  /// trial of an upgrade. An invariant that calls this function is also checked about once per second of the journal.
  [[nodiscard]] Time now() const { return sink_.now(); }
  /// Returns the timers of the actor that is being checked or visited, in no particular order.
  [[nodiscard]] std::vector<PendingTimer> pending_timers() const { return sink_.pending_timers(); }

 private:
  InvariantSink& sink_;
};

}  // namespace detail

/// The argument of a function that checks one actor: `check("the balance is not negative", balance >= 0)`.
class Invariants : public detail::Conditions {
 public:
  Invariants(detail::InvariantSink& sink, const Address& self) : Conditions(sink), self_(self) {}
  [[nodiscard]] const Address& self() const { return self_; }

 private:
  const Address& self_;
};

/// The argument of a function that checks all actors.
class GlobalInvariants : public detail::Conditions {
 public:
  GlobalInvariants(detail::InvariantSink& sink, detail::ActorSource& source) : Conditions(sink), source_(source) {}

  /// Calls `visit(const Actor&)` or `visit(const Actor&, const Address&)` for each actor of a type, in key order. An
  /// actor's containers can be used only during its own call. `visit` may therefore use read(), but not for_each().
  template <class Actor, class Visit>
  void for_each(Visit&& visit) {
    if (std::exchange(is_visiting_, true))
      detail::trap(TrapKind::misuse, "for_each() cannot be nested; use read(), or collect plain values first");
    for (auto* at = source_.next({detail::actor_id<Actor>}, true); at != nullptr; at = source_.next(*at, false)) {
      const detail::OpenActor<Actor> actor(source_, *at);
      if constexpr (std::invocable<Visit&, const Actor&, const Address&>) {
        visit(actor.state(), *at);
      } else {
        visit(actor.state());
      }
    }
    is_visiting_ = false;
  }

  /// Reads one actor, as GlobalQuery::read() does. Returns nullopt if the actor does not exist.
  template <class Actor, class Key, class Reader, class... Arguments>
  [[nodiscard]] auto read(Ref<Actor, Key> actor, Reader reader, Arguments... arguments) const {
    return detail::read_actor<Actor>(source_, actor.address(), reader, arguments...);
  }

 private:
  detail::ActorSource& source_;
  bool is_visiting_ = false;
};

}  // namespace lockstep
